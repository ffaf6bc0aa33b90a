//! Whether a node that knows no cluster founds one.
//!
//! An empty cluster beside the real one lets a rollout sign everybody out, and a node that waits for
//! ever keeps the site down. So a node waits without an end on evidence of another cluster, and while
//! most of the nodes may run where it cannot see them. Less silence holds it back for a time.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use protocol::MemberName;
use protocol::persistence::Unrestored;

use crate::clusters::RECOVER_AFTER_MS;
use crate::inputs::{Observation, Stage, TICK, millis};
use crate::knowledge::Knowledge;
use crate::seeds::Answer;

/// How long a node without seeds listens before it founds a cluster, in milliseconds. The members
/// of an existing cluster try their seeds every second.
pub const LISTEN_MS: u64 = 2_000;

/// Nodes that start together wait this long for the first answer of each seed, in milliseconds. A
/// refusal takes a few round trips.
const FIRST_ANSWER_WAIT_MS: u64 = 1_000;

/// How long a node waits for another node to act, in milliseconds: for a running cluster to find
/// this node, or for a lower name to found one. The other node needs the usual wait at most.
const LONG_WAIT_MS: u64 = 2 * RECOVER_AFTER_MS;

/// After an early founding for which not all seeds answered, another cluster may hold the sessions of
/// visitors. They get "unavailable" for up to this time, and are not signed out.
const MISSING_SEEDS_WAIT: Duration = Duration::from_secs(30);

/// Why a node founds no cluster now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// The process is about to exit, and has nothing to hand over.
    Stopping,
    /// A node in reach knows a cluster.
    ClusterInReach,
    Evidence(Evidence),
    /// Fewer nodes than `cluster.expect` are in reach.
    TooFewNodes,
    /// This node is alone, and its seeds do not list it, so they may be wrong.
    NotAtSeeds,
    /// More seeds are silent than nodes are in reach.
    Outnumbered,
    /// The nodes in reach need a quorum, have none of a logged list, and over a third of the seeds are
    /// silent.
    NoQuorum,
    /// The silent seeds may be as many nodes as there are in reach, or a few strangers run at seeds.
    Silence,
    /// Nodes that start together have a moment to find each other.
    Searching,
    /// A node with a lower name is about to found the cluster.
    LowerName,
}

/// A sign that a cluster runs, or that this node has wrong settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// The process at this seed has other credentials, or refuses this node.
    Refused(SocketAddr),
    /// Another process has the name of this node.
    SameName,
    /// That node answers at a seed, but has no link with this node.
    NoLink(MemberName),
    /// The seeds list the machine of this node and others, and all their ports are closed.
    WrongPort,
    /// The log of this node has another key, and the nodes in reach do not confirm the present one.
    ForeignLog,
}

/// The times in milliseconds are sums of ticks, so they stand still while this process is paused.
#[derive(Default)]
pub(crate) struct Founding {
    /// `None` once this node may found a cluster, or knows one.
    obstacle: Option<Obstacle>,
    /// Time since the start, or since the last evidence: the seeds need time to answer after that.
    searched_ms: u64,
    /// Time for which only a lower name has held this node back.
    deferred_ms: u64,
    /// The end of [`MISSING_SEEDS_WAIT`], while that wait lasts.
    awaits_seeds_until: Option<Duration>,
}

impl Founding {
    pub(crate) const fn obstacle(&self) -> Option<&Obstacle> {
        self.obstacle.as_ref()
    }

    /// True while another cluster may appear behind the seeds, after this node has founded one.
    pub(crate) const fn awaits_seeds(&self) -> bool {
        self.awaits_seeds_until.is_some()
    }

    /// This node founds a cluster. It waits for its seeds before or after that, not twice.
    // Rule unknown-is-not-absent (V16).
    pub(crate) fn handle_founding(&mut self, known: &Knowledge) {
        let has_waited = known.cluster.view().is_none() && self.has_waited(known);
        // All of `cluster.expect` may be there before each address has been asked for its name.
        if self.has_timed_out() && !has_waited && !are_seeds_reached(known) {
            self.awaits_seeds_until = Some(known.now() + MISSING_SEEDS_WAIT);
        }
    }

    pub(crate) fn handle_tick(&mut self, known: &Knowledge) {
        self.awaits_seeds_until.take_if(|until| known.now() >= *until || are_seeds_reached(known));
        self.searched_ms += millis(TICK);
        self.deferred_ms += millis(TICK);
        if matches!(self.obstacle, Some(Obstacle::Evidence(_))) {
            self.searched_ms = 0;
        }
        if self.obstacle != Some(Obstacle::LowerName) {
            self.deferred_ms = 0;
        }
    }

    /// True if this node must found a cluster now. `has_sessions` is true if its log has sessions,
    /// and `is_name_in_use` if the other nodes refuse this process for its name.
    pub(crate) fn review(
        &mut self,
        known: &Knowledge,
        has_sessions: bool,
        is_name_in_use: bool,
    ) -> bool {
        self.obstacle = self.may_found(known, has_sessions, is_name_in_use).err();
        self.obstacle.is_none()
    }

    /// All conditions for a start, in their order.
    // Rules lowest-name-founds (G1), no-second-cluster (G11).
    fn may_found(
        &self,
        known: &Knowledge,
        has_sessions: bool,
        is_name_in_use: bool,
    ) -> Result<(), Obstacle> {
        let reached = known.reached_nodes();
        if known.stage == Stage::Leaving {
            return Err(Obstacle::Stopping);
        }
        if reached.values().any(|node| node.generation.is_some()) {
            return Err(Obstacle::ClusterInReach);
        }

        // Evidence holds this node back while it lasts.
        let reached: BTreeSet<MemberName> = reached.into_keys().collect();
        let seeds = &known.seeds;
        let nodes = 1 + reached.len();
        if is_name_in_use {
            return Err(Obstacle::Evidence(Evidence::SameName));
        }
        // A rollout with a wrong secret starts no more new nodes than there are old ones.
        let mut strangers = find_strangers(known, &reached);
        if strangers.len() >= nodes {
            return Err(Obstacle::Evidence(strangers.remove(0)));
        }
        if seeds.have_wrong_port(&known.local.address) {
            return Err(Obstacle::Evidence(Evidence::WrongPort));
        }
        if known.has_foreign_log() && !do_peers_confirm_keys(known, &reached) {
            return Err(Obstacle::Evidence(Evidence::ForeignLog));
        }

        // So do the settings of the operator.
        let expect = known.settings.expect;
        if nodes < expect && (!self.has_timed_out() || 2 * nodes <= expect) {
            return Err(Obstacle::TooFewNodes);
        }

        // Unless the operator has named the number of nodes, the seeds stand for it.
        // Rule log-keeps-list (G17).
        let Observation { needs_quorum, holds_list, .. } = known.observed;
        let were_last = if needs_quorum { holds_list } else { known.local.ran_alone };
        if !known.settings.is_expect_set && !were_last {
            if nodes == 1 && !known.settings.seeds.is_empty() && !seeds.list_this_node() {
                return Err(Obstacle::NotAtSeeds);
            }
            if needs_quorum && !seeds.do_two_thirds_answer() {
                return Err(Obstacle::NoQuorum);
            }
            if seeds.count_silent() > nodes {
                return Err(Obstacle::Outnumbered);
            }
        }

        // The rest takes only time. A node that has read sessions from its log has the right secret.
        let may_have_wrong_secret = !strangers.is_empty() && !has_sessions;
        if (seeds.count_silent() >= nodes || may_have_wrong_secret) && !self.has_waited(known) {
            return Err(Obstacle::Silence);
        }
        if self.searched_ms < search_ms(known, &reached) {
            return Err(Obstacle::Searching);
        }
        if self.defers_to_lower_name(known, &reached) {
            return Err(Obstacle::LowerName);
        }
        Ok(())
    }

    /// True if the nodes that start with this node have had their time to answer.
    const fn has_timed_out(&self) -> bool {
        self.searched_ms >= RECOVER_AFTER_MS
    }

    /// True if the silent seeds have had their time too.
    fn has_waited(&self, known: &Knowledge) -> bool {
        self.has_timed_out()
            && (known.local.resumes_alone || known.now() >= known.settings.return_within)
    }

    /// Each lower name in reach gets its turn. The turn ends, because that node may have started
    /// later, or may have a wrong `cluster.expect`.
    fn defers_to_lower_name(&self, known: &Knowledge, reached: &BTreeSet<MemberName>) -> bool {
        let mut turns_ms = 0;
        for name in reached.range(..&known.local.name) {
            // A node that writes no log may have evidence of a wrong key.
            let may_have_evidence = known.peers.log_report(name).is_some_and(|log| !log.is_written);
            if may_have_evidence {
                return true;
            }
            turns_ms += LONG_WAIT_MS;
        }
        self.deferred_ms < turns_ms
    }
}

/// How long a node looks for a cluster or for further nodes, in milliseconds.
fn search_ms(known: &Knowledge, reached: &BTreeSet<MemberName>) -> u64 {
    let seeds = &known.seeds;
    let expect = known.settings.expect;
    if !known.settings.seeds.is_empty() && seeds.addresses().is_empty() {
        return LONG_WAIT_MS;
    }
    // A failed lookup may hide a seed that would refuse this node.
    let has_expected_peers =
        expect > 1 && 1 + reached.len() >= expect && seeds.failed_lookups().is_empty();
    if has_expected_peers && seeds.has_open_question() {
        FIRST_ANSWER_WAIT_MS
    } else if has_expected_peers || seeds.list_this_node() && seeds.are_all_reached(reached) {
        0
    } else if known.settings.seeds.is_empty() {
        LISTEN_MS
    } else {
        RECOVER_AFTER_MS
    }
}

fn are_seeds_reached(known: &Knowledge) -> bool {
    known.seeds.are_all_reached(&known.reached_nodes().into_keys().collect())
}

/// The processes at seeds with which this node can form no cluster.
fn find_strangers(known: &Knowledge, reached: &BTreeSet<MemberName>) -> Vec<Evidence> {
    let mut strangers = Vec::new();
    for (address, answer) in known.seeds.addresses() {
        match answer {
            Answer::Refused(_) => strangers.push(Evidence::Refused(address)),
            Answer::SameName => strangers.push(Evidence::SameName),
            Answer::Node(name) if *name != known.local.name && !reached.contains(name) => {
                strangers.push(Evidence::NoLink(name.clone()));
            }
            Answer::Node(_) | Answer::Silent | Answer::Closed => {}
        }
    }
    strangers
}

/// True if the keys of this node are no mistake: a peer has read sessions with them, or at least
/// half of the nodes have no log with other keys. The log of this node is then the odd one.
fn do_peers_confirm_keys(known: &Knowledge, reached: &BTreeSet<MemberName>) -> bool {
    let mut written_logs = 0;
    for peer in reached {
        let log = known.peers.log_report(peer);
        if known.peers.status(peer).is_some_and(|status| status.may_hold_sessions)
            || log.is_some_and(|log| log.unrestored > Unrestored::Nothing)
        {
            return true;
        }
        written_logs += usize::from(log.is_some_and(|log| log.is_written));
    }
    2 * written_logs > reached.len()
}

impl fmt::Display for Evidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(address) => write!(
                f,
                "another cluster runs at its seeds, at {address}. If that is another service, such \
                 as a Compose project on a shared network, correct cluster.seeds. Otherwise deploy \
                 the earlier cluster.secret and cluster.name, or the earlier certificates. To \
                 replace a secret, deploy \"old,new\", then \"new,old\", then \"new\"; or stop all \
                 old nodes, which signs everybody out"
            ),
            Self::SameName => f.write_str("a node with the same name may have the sessions"),
            Self::NoLink(name) => write!(
                f,
                "{name} runs, and has no link with this node yet. If that lasts, see the log of \
                 {name}, and compare cluster.secret, cluster.members and the releases"
            ),
            Self::WrongPort => f.write_str(
                "cluster.seeds lists this machine with another port than this node has, and all \
                 seeds are closed. Correct the port in cluster.seeds or node.listen",
            ),
            Self::ForeignLog => f.write_str(
                "its session log in persistence.dir has another key, or a damaged header. Deploy \
                 the earlier cluster.secret, cluster.name and session.token_keys. To sign \
                 everybody out instead, run `replica-node members recover --yes`, or delete \
                 sessions.log and restart this node",
            ),
        }
    }
}
