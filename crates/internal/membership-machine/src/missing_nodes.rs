//! Finds the nodes that should be members and are not, for the risks that `/health` reports.
//!
//! The cluster heals by removing a member that has failed (rule D5 of
//! `docs/internals/protocol.md`). The view then looks healthy, but an operator must still hear of
//! the failure. Yet the report must end by itself if the node was meant to go. The seeds are the
//! best evidence of what should run.
//!
//! # Terms
//!
//! A member has *failed* if it is gone from the view although it was not leaving. A failed member
//! is
//!
//! - *listed* while the seeds resolve to an address at which it was the last member to answer. When
//!   DNS drops that address, this node forgets which member has answered there;
//! - *replaced* once the cluster has had as many members again as before the failure, not counting
//!   members that were then joining or leaving;
//! - *missing* while it is listed, even if it is replaced. If it is neither listed nor replaced, it
//!   is missing for `cluster.return_within`, and beyond that while it may be in the other half of a
//!   split cluster: at least half of the members are gone, its port is not known to be closed, and
//!   the seeds omit a present member too;
//! - *overdue*, and so reported, if it is missing and [`ROLLOUT_GRACE`] has passed since its
//!   removal. While its address is silent, it gets no such grace.
//!
//! A seed at which no member has ever answered may hide a node too. It is *unanswered*, and overdue
//! after the same grace. A closed port does not count, and neither does any address while the seeds
//! have no more addresses of its IP family than the cluster has members.
//!
//! # Invariant
//!
//! No entry of `failed` has the name or the address of a member. After each tick, all entries are
//! missing, except on a node that is left alone ([`ALONE_REPORT_MIN`]). A dropped entry does not
//! come back, whatever the seeds list later.
//!
//! # Example
//!
//! A DNS name lists a, b and c. The process of c crashes, so its port is closed, and the leader
//! removes it. c is missing at once, and overdue after [`ROLLOUT_GRACE`]. An hour later, c is still
//! overdue, because it is listed. The operator takes c out of the DNS name. c is not replaced, but
//! `cluster.return_within` has passed, so the next tick drops its entry.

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
    /// When this node saw the removal.
    since: Duration,
    /// The number of members before the failure; `None` once this member is replaced.
    size_before: Option<usize>,
    /// False while this entry is kept only for [`ALONE_REPORT_MIN`].
    is_missing: bool,
    /// True once an operator has recovered the cluster without it.
    is_given_up: bool,
}

impl MissingNodes {
    /// True if a failed member is missing, overdue or not. That member may still run.
    pub(crate) fn has_failed_member(&self) -> bool {
        self.failed.iter().any(|failed| failed.is_missing)
    }

    /// The number of missing members and unanswered seeds, overdue or not.
    pub(crate) fn count(&self) -> usize {
        self.failed.iter().filter(|failed| failed.is_missing).count() + self.unanswered.len()
    }

    /// The number of missing members that no operator has given up.
    pub(crate) fn count_awaited(&self) -> usize {
        self.failed.iter().filter(|failed| failed.is_missing && !failed.is_given_up).count()
    }

    /// The members that have last answered at the present addresses of the seeds.
    pub(crate) fn names_at_seeds(&self) -> impl Iterator<Item = &MemberName> {
        self.seen_at.values()
    }

    pub(crate) fn give_up(&mut self) {
        self.failed.iter_mut().for_each(|failed| failed.is_given_up = true);
    }

    /// True if an entry of `failed` is not replaced.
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
            let is_gone = member.name != *own && !has_member(&view.members, &member.name);
            if is_gone && !has_left(member, before, view) {
                self.failed.push(FailedMember {
                    name: member.name.clone(),
                    address: member.address.to_string(),
                    since: now,
                    size_before: Some(settled_size(before)),
                    is_missing: true,
                    is_given_up: false,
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
            // At least half of the cluster is gone, and may run on behind a partition. If the seeds
            // omit even some of `members`, it proves nothing that they omit `failed`.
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
                    // Behind NAT, or in the other IP family, `address` may belong to a member.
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

/// True if a member of `before` is gone from `view` without a failure. This node may have skipped the
/// view in which it was leaving. So only an entry in `view.absent`, or a recovery or merge, shows a
/// failure.
pub(crate) fn has_left(member: &Member, before: &View, view: &View) -> bool {
    let is_absent = view.absent.iter().any(|absent| absent.name == member.name);
    let may_have_failed = is_absent || view.generation != before.generation;
    !has_member(&view.members, &member.name) && (member.leaving || !may_have_failed)
}

/// Counts the members of the oldest layout that stay. `view.members` could be too many: a
/// replacement may join before the failed member is removed. The layout with both of them is never
/// complete.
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
