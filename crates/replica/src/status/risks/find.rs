//! Compares what a node sees with what it was told to expect. It reads no clock and takes no lock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use membership_machine::{Backups, Progress, too_little_memory};
use protocol::limits::EVICT_ABOVE_PERCENT;
use protocol::{Member, MemberName, NodeProfile, UnavailableReason, View};
use transport::CertificateProblem;

use super::{Risk, RiskKind};
use crate::cluster::driver::{EVICTED, FULL, withdrawn_message};
use crate::config::EMPTY_SEEDS;

/// Zones are uneven if a member holds this many times its share. Three nodes in two zones stay
/// below it.
const UNEVEN_FACTOR: usize = 2;

/// What a node sees and expects at one moment.
pub(crate) struct Facts {
    pub(super) name: MemberName,
    pub(super) view: View,
    /// The other members that do not answer.
    pub(super) silent: BTreeSet<MemberName>,
    /// Of this node and of the connected members.
    pub(crate) profiles: BTreeMap<MemberName, Arc<NodeProfile>>,
    pub(crate) progress: Progress,
    /// False for some time after a change of the members: a rollout may be under way.
    pub(super) is_settled: bool,
    /// `cluster.expect`
    pub(super) expect: usize,
    pub(super) has_empty_seeds_variable: bool,
    pub(super) has_fixed_members: bool,
    pub(super) sessions: usize,
    pub(super) tombstones: usize,
    pub(super) is_full: bool,
    /// True for a fixed member that cannot hold the sessions of a larger one.
    pub(super) is_too_small: bool,
    pub(super) has_evicted_users: bool,
    pub(super) withdrawal: Option<UnavailableReason>,
    pub(super) has_log: bool,
    pub(super) log_problem: Option<String>,
    pub(super) certificate: Option<CertificateProblem>,
    pub(super) recent_unavailable: Option<UnavailableReason>,
    /// What the Redis port has found out about `resp.move_from`.
    pub(super) move_problem: Option<String>,
    pub(super) stop_failure: Option<String>,
}

/// All risks, the most urgent one first.
pub(crate) fn find_risks(facts: &Facts) -> Vec<Risk> {
    let progress = &facts.progress;
    let (lockout, certificate) = match facts.certificate {
        Some(problem) if problem.prevents_links() => (Some(problem.to_string()), None),
        other => (None, other.map(|problem| problem.to_string())),
    };
    // If the others refuse this node, their silence is only a symptom.
    let stuck = if lockout.is_some() { None } else { progress.stuck.clone() };
    let candidates = [
        (RiskKind::Certificate, lockout),
        (RiskKind::Withdrawn, withdrawn(facts)),
        (RiskKind::Persistence, progress.restore.problem().or_else(|| facts.log_problem.clone())),
        (RiskKind::NoQuorum, stuck),
        (RiskKind::Seeds, useless_seeds(facts)),
        (RiskKind::TooSmall, too_small(facts)),
        (RiskKind::UsersEvicted, facts.has_evicted_users.then(|| EVICTED.to_owned())),
        (RiskKind::MemoryFull, facts.is_full.then(|| FULL.to_owned())),
        (RiskKind::Certificate, certificate),
        (RiskKind::FewCopies, few_copies(facts)),
        (RiskKind::MissingNodes, missing_nodes(facts)),
        (RiskKind::UnevenZones, uneven_zones(facts)),
        (RiskKind::CopiesWithoutRoom, copies_without_room(facts)),
        (RiskKind::SettingsDiffer, lasting_differences(facts)),
        (RiskKind::RedisMove, facts.move_problem.clone()),
        (
            RiskKind::Unavailable,
            facts.recent_unavailable.map(|it| format!("some requests get 503: {it}")),
        ),
        (RiskKind::LastCopy, facts.stop_failure.clone().or_else(|| last_copy(facts))),
        (RiskKind::NoRoom, no_room(facts)),
        (RiskKind::Unsettled, unsettled(facts)),
    ];
    let mut risks = Vec::new();
    for (kind, message) in candidates {
        if let Some(message) = message {
            risks.push(Risk { kind, message });
        }
    }
    risks
}

/// One line for each setting in which the members differ, with the members that have each value.
pub(crate) fn differing_settings(facts: &Facts) -> Vec<String> {
    let Some(own) = facts.profiles.get(&facts.name) else { return Vec::new() };
    let mut lines = Vec::new();
    if facts.profiles.values().all(|profile| profile.settings == own.settings) {
        return lines;
    }
    for key in own.settings.keys() {
        let mut members: BTreeMap<&String, Vec<&str>> = BTreeMap::new();
        for (name, profile) in &facts.profiles {
            if let Some(value) = profile.settings.get(key) {
                members.entry(value).or_default().push(&name.0);
            }
        }
        if members.len() > 1 {
            let groups =
                members.iter().map(|(value, names)| format!("{value} on {}", names.join(", ")));
            lines.push(format!("{key} is {}", groups.collect::<Vec<_>>().join(" and ")));
        }
    }
    lines
}

impl Facts {
    /// The other members that answer and stay.
    fn successors(&self) -> Vec<&Member> {
        let others = self.view.members.iter().filter(|member| member.name != self.name);
        others.filter(|member| !member.leaving && !self.silent.contains(&member.name)).collect()
    }

    fn silent_names(&self) -> Vec<String> {
        self.silent.iter().map(|name| name.0.escape_debug().to_string()).collect()
    }
}

fn withdrawn(facts: &Facts) -> Option<String> {
    let reason = facts.withdrawal?;
    let mut addresses = facts.progress.remembered.clone();
    for member in facts.view.members.iter().filter(|it| facts.silent.contains(&it.name)) {
        addresses.insert(member.address.to_string(), Some(member.name.clone()));
    }
    let mut nodes = Vec::new();
    for (address, name) in addresses {
        nodes.push(match name {
            Some(name) => format!("{} at {}", name.0.escape_debug(), address.escape_debug()),
            None => address.escape_debug().to_string(),
        });
    }
    let message = withdrawn_message(reason, &nodes, facts.has_fixed_members);
    // This names a seed that does not resolve, and so has no address.
    match &facts.progress.isolation {
        Some(isolation) => Some(format!("{message}; {isolation}")),
        None => Some(message),
    }
}

fn useless_seeds(facts: &Facts) -> Option<String> {
    if facts.has_empty_seeds_variable && facts.view.members.len() == 1 {
        return Some(EMPTY_SEEDS.to_owned());
    }
    facts.progress.isolation.clone()
}

/// A fixed member cannot stay out of its cluster, as other nodes do. The larger member has all sessions.
// Rule join-with-room (M3).
fn too_small(facts: &Facts) -> Option<String> {
    let own = facts.profiles.get(&facts.name)?.memory;
    if !facts.is_too_small {
        return None;
    }
    too_little_memory(own, facts.profiles.values().map(|profile| profile.memory))
}

fn copies_without_room(facts: &Facts) -> Option<String> {
    let [layout] = facts.view.layouts.as_slice() else { return None };
    let configured = facts.progress.members.get(&facts.name)?.configured?;
    if facts.profiles.values().all(|profile| profile.memory.has_room_for(configured, layout)) {
        return None;
    }
    let message = "the members have no room for the new [replication], so the earlier one stays: \
                   give them more memory, or take the change back";
    Some(message.to_owned())
}

fn few_copies(facts: &Facts) -> Option<String> {
    let has_shrunk = facts.progress.has_shrunk;
    let is_alone = facts.view.members.len() == 1 + facts.silent.len();
    let expects_others = facts.expect > 1 || !facts.silent.is_empty();
    if is_alone && (has_shrunk || facts.is_settled && expects_others) {
        return Some("sessions have only one copy, on this node: start another node".to_owned());
    }
    if has_shrunk || facts.is_settled { Backups::of(&facts.view)?.shortage() } else { None }
}

fn missing_nodes(facts: &Facts) -> Option<String> {
    let mut nodes = facts.progress.missing.clone();
    // Fixed members are never removed.
    if facts.is_settled {
        nodes.extend(facts.silent_names());
    }
    if nodes.is_empty() {
        return None;
    }
    Some(format!(
        "nodes are missing ({}): if they run, the cluster is split and a logout holds only on one \
         side, so open the UDP port between the nodes. Otherwise start or replace them. If they \
         are gone for good, take them out of the seeds, or run `replica-node members remove NAME`",
        nodes.join(", ")
    ))
}

/// The copies of a session are in different zones. So the members outside of the largest zones
/// share all copies that those zones cannot hold, however few these members are.
fn uneven_zones(facts: &Facts) -> Option<String> {
    let layout = facts.view.layouts.last()?;
    let mut sizes: BTreeMap<&str, usize> = BTreeMap::new();
    for member in &layout.members {
        *sizes.entry(&member.zone.0).or_default() += 1;
    }
    let is_partly_set = sizes.contains_key("");
    let mut descending: Vec<usize> = sizes.values().copied().collect();
    descending.sort_unstable_by(|a, b| b.cmp(a));
    let owners = layout.owners_per_slot();
    let zones_per_slot = owners.min(sizes.len());
    let is_uneven = (1..zones_per_slot).any(|large_zones| {
        let other_members: usize = descending[large_zones..].iter().sum();
        let held = (zones_per_slot - large_zones) * layout.members.len();
        let share = owners * other_members;
        if is_partly_set { held > share } else { facts.is_settled && held >= UNEVEN_FACTOR * share }
    });
    if !is_uneven {
        return None;
    }
    let zones = sizes.iter().map(|(zone, size)| match *zone {
        "" => format!("{size} without a zone"),
        zone => format!("{size} in {zone:?}"),
    });
    Some(format!(
        "the members of small zones hold more than their share of the sessions ({}): set node.zone \
         on all nodes or on none, with a similar number of nodes in each zone",
        zones.collect::<Vec<_>>().join(", ")
    ))
}

fn lasting_differences(facts: &Facts) -> Option<String> {
    let lines = differing_settings(facts);
    if lines.is_empty() || !facts.is_settled {
        return None;
    }
    Some(format!("settings differ ({}): finish the rollout, or take it back", lines.join("; ")))
}

fn last_copy(facts: &Facts) -> Option<String> {
    if !facts.successors().is_empty() {
        return None;
    }
    // Members that return would continue without the logouts and the log of this node.
    let may_be_cut_off = facts.progress.has_shrunk || !facts.silent.is_empty();
    let is_logged = facts.has_log && facts.log_problem.is_none() && !may_be_cut_off;
    let data = if facts.sessions > 0 && !is_logged {
        format!("{} sessions", facts.sessions)
    } else if facts.tombstones > 0 && may_be_cut_off {
        "logouts".to_owned()
    } else {
        return None;
    };
    Some(format!("no other member can take its {data}: start another node first"))
}

fn no_room(facts: &Facts) -> Option<String> {
    // During a transition, both the old and the new owners count a session.
    let [layout] = facts.view.layouts.as_slice() else { return None };
    let successors = facts.successors();
    let is_owner = layout.members.iter().any(|member| member.name == facts.name);
    if !is_owner || successors.len() < layout.owners_per_slot() {
        return None;
    }
    let share =
        facts.profiles.get(&facts.name)?.memory.bytes.checked_div(successors.len() as u64)?;
    for member in successors {
        let Some(profile) = facts.profiles.get(&member.name) else { continue };
        let needed = u128::from(profile.memory.bytes) + u128::from(share);
        let percent = 100 * needed / u128::from(profile.memory.bytes_max.max(1));
        if percent >= EVICT_ABOVE_PERCENT as u128 {
            return Some(format!(
                "{} would need {percent} % of its limits.memory, and evict sessions: start another \
                 node first, or give the nodes more memory",
                member.name
            ));
        }
    }
    None
}

fn unsettled(facts: &Facts) -> Option<String> {
    let mut silent = facts.silent_names();
    silent.extend_from_slice(&facts.progress.missing);
    if !silent.is_empty() {
        return Some(format!("no answer from {}: repair that first", silent.join(", ")));
    }
    let is_moving = facts.view.next_layout().is_some();
    is_moving.then(|| "sessions are moving between the members: wait until that ends".to_owned())
}
