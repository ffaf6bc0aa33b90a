//! Remembers the members that have failed, and compares the members with the seeds. The cluster
//! heals by forgetting a member; an operator must still hear that it is missing.
//!
//! The seeds say which nodes should run. So a failed member is missing while a seed lists it. Any
//! other is missing until a new member replaces it, and for `cluster.return_within` at most.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use protocol::{Member, MemberName, View};

use crate::seeds::{Answer, Seeds};

/// A state that a healthy rollout passes through is a risk only after this time. The restart of a
/// node, or a DNS name that lags behind, takes less.
pub const ROLLOUT_GRACE: Duration = Duration::from_secs(45);

/// A node that a failure has left alone says so for at least this long, however short
/// `cluster.return_within` is. The alert `SessionsAtRisk` fires only after a minute.
pub(crate) const ALONE_REPORT_MIN: Duration = Duration::from_secs(70);

/// Failed members that a node remembers: more than a cluster has.
pub(crate) const FAILED_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct MissingNodes {
    /// The oldest failure comes first.
    failed: Vec<FailedMember>,
    /// The member that has last answered at each address of the seeds.
    seen_at: BTreeMap<SocketAddr, MemberName>,
    /// Where a node may run although none has ever answered there, and since when: addresses of the
    /// seeds, and seeds whose lookups have all failed.
    unanswered: BTreeMap<String, Duration>,
}

struct FailedMember {
    name: MemberName,
    address: String,
    since: Duration,
    /// The number of members before the failure, until the cluster has that many again.
    size_before: Option<usize>,
    /// False once this entry only shows that the failure has left this node alone.
    is_missing: bool,
}

impl MissingNodes {
    /// True if a member has failed, and may still run.
    pub(crate) fn has_failed_member(&self) -> bool {
        self.failed.iter().any(|failed| failed.is_missing)
    }

    /// True if a failure has made the cluster smaller.
    pub(crate) fn has_shrunk(&self) -> bool {
        self.failed.iter().any(|failed| failed.size_before.is_some())
    }

    /// The names or addresses of the nodes that should be members. Silence may be a partition, and
    /// counts at once. A process that has ended gets time to restart.
    pub(crate) fn overdue(&self, seeds: &Seeds, now: Duration) -> Vec<String> {
        let mut nodes = Vec::new();
        for FailedMember { name, address, since, is_missing, .. } in &self.failed {
            let is_silent = seeds.has_answer(address, &Answer::Silent);
            if *is_missing && (is_silent || now >= *since + ROLLOUT_GRACE) {
                nodes.push(format!("{} at {}", name.0.escape_debug(), address.escape_debug()));
            }
        }
        for (address, since) in &self.unanswered {
            if now >= *since + ROLLOUT_GRACE {
                nodes.push(address.clone());
            }
        }
        nodes
    }

    /// The addresses that an operator can [`forget`](Self::forget), each with the name of its node.
    pub(crate) fn remembered(&self) -> BTreeMap<String, Option<MemberName>> {
        let mut nodes = BTreeMap::new();
        for address in self.unanswered.keys() {
            nodes.insert(address.clone(), None);
        }
        for failed in &self.failed {
            nodes.insert(failed.address.clone(), Some(failed.name.clone()));
        }
        nodes
    }

    pub(crate) fn forget(&mut self, address: &str) {
        self.failed.retain(|failed| failed.address != address);
        self.unanswered.remove(address);
    }

    pub(crate) fn handle_view(
        &mut self,
        own: &MemberName,
        before: &View,
        view: &View,
        now: Duration,
    ) {
        for member in &before.members {
            if member.leaving || member.name == *own || has_member(&view.members, &member.name) {
                continue;
            }
            // This node may have skipped the view in which the member was leaving.
            let is_absent = view.absent.iter().any(|absent| absent.name == member.name);
            if is_absent || view.generation != before.generation {
                self.failed.push(FailedMember {
                    name: member.name.clone(),
                    address: member.address.to_string(),
                    since: now,
                    size_before: Some(settled_size(before)),
                    is_missing: true,
                });
            }
        }
        self.failed.retain(|failed| {
            view.members.iter().all(|it| it.name != failed.name && it.address != failed.address)
        });
        self.failed.drain(..self.failed.len().saturating_sub(FAILED_MAX));
        for failed in &mut self.failed {
            failed.size_before.take_if(|size| view.members.len() >= *size);
        }
    }

    /// `members` is empty while this node knows no cluster.
    pub(crate) fn handle_tick(
        &mut self,
        seeds: &Seeds,
        members: &[Member],
        return_within: Duration,
        now: Duration,
    ) {
        self.review_seeds(seeds, members, now);
        let unreplaced = self.failed.iter().filter(|failed| failed.size_before.is_some()).count();
        for failed in &mut self.failed {
            let is_listed = is_seen(&self.seen_at, &failed.name);
            if failed.size_before.is_none() {
                failed.is_missing = is_listed;
                continue;
            }
            // Seeds that omit some members cannot show that the other half of a cluster is gone.
            let may_be_other_half = unreplaced >= members.len()
                && !seeds.has_answer(&failed.address, &Answer::Closed)
                && members.iter().any(|member| !is_seen(&self.seen_at, &member.name));
            failed.is_missing =
                is_listed || now < failed.since + return_within || may_be_other_half;
        }
        let is_alone = members.len() == 1;
        self.failed.retain(|failed| {
            let has_left_alone = is_alone && failed.size_before.is_some();
            failed.is_missing || has_left_alone && now < failed.since + ALONE_REPORT_MIN
        });
    }

    fn review_seeds(&mut self, seeds: &Seeds, members: &[Member], now: Duration) {
        let answers = seeds.addresses();
        self.seen_at.retain(|address, _| answers.contains_key(address));
        let mut unanswered = seeds.never_resolved();
        for (address, answer) in &answers {
            match answer {
                Answer::Node(name) if has_member(members, name) => {
                    self.seen_at.insert(*address, name.clone());
                }
                Answer::Silent | Answer::Refused(_) | Answer::SameName => {
                    // Behind NAT, or in the other family, it may be an address of a member.
                    let family = answers.keys().filter(|it| it.is_ipv4() == address.is_ipv4());
                    if !self.seen_at.contains_key(address) && family.count() > members.len() {
                        unanswered.push(address.to_string());
                    }
                }
                Answer::Node(_) | Answer::Closed => {}
            }
        }
        self.unanswered.retain(|address, _| unanswered.contains(address));
        for address in unanswered {
            self.unanswered.entry(address).or_insert(now);
        }
    }
}

/// The members of the oldest layout that stay. A replacement may join before the member that it
/// replaces is removed, but the layout with both of them is never complete.
fn settled_size(view: &View) -> usize {
    let Some(oldest) = view.layouts.first() else { return 0 };
    let mut size = 0;
    for owner in &oldest.members {
        let is_leaving = view.members.iter().any(|it| it.name == owner.name && it.leaving);
        size += usize::from(!is_leaving);
    }
    size
}

fn is_seen(seen_at: &BTreeMap<SocketAddr, MemberName>, name: &MemberName) -> bool {
    seen_at.values().any(|seen| seen == name)
}

fn has_member(members: &[Member], name: &MemberName) -> bool {
    members.iter().any(|member| member.name == *name)
}
