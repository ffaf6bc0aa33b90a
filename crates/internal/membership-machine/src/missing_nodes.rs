//! Remembers the members that have failed, and compares the members with the seeds. The cluster
//! heals by forgetting a member; an operator must still hear that it is missing.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use protocol::{MemberName, View};

use crate::seeds::{Answer, Seeds};

/// A state that a healthy rollout passes through is a risk only after this time. The restart of a
/// node, or a DNS name that lags behind, takes less.
pub const ROLLOUT_GRACE: Duration = Duration::from_secs(45);

/// Failed members that a node remembers: more than a cluster has.
const FAILED_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct MissingNodes {
    /// The oldest failure comes first.
    failed: Vec<FailedMember>,
    /// The node that has last answered at each address of the seeds.
    seen_at: BTreeMap<SocketAddr, MemberName>,
    /// The members that have ever answered at a seed.
    listed: BTreeSet<MemberName>,
    /// Addresses of the seeds at which no node of this cluster has ever answered, although one may
    /// run there, and since when.
    unanswered: BTreeMap<SocketAddr, Duration>,
    /// The number of members before a failure, until the cluster has that many again.
    size_before_failure: Option<usize>,
}

struct FailedMember {
    name: MemberName,
    address: String,
    was_listed: bool,
    since: Duration,
}

impl MissingNodes {
    /// True if a member has failed, and may still run.
    pub(crate) const fn has_failed_member(&self) -> bool {
        !self.failed.is_empty()
    }

    /// True if a failure has made the cluster smaller.
    pub(crate) const fn has_shrunk(&self) -> bool {
        self.size_before_failure.is_some()
    }

    /// The names or addresses of the nodes that should be members. Silence may be a partition, and
    /// counts at once. A process that has ended gets time to restart.
    pub(crate) fn overdue(&self, seeds: &Seeds, now: Duration) -> Vec<String> {
        let mut nodes = Vec::new();
        for FailedMember { name, address, since, .. } in &self.failed {
            let is_silent = seeds.has_answer(address, &Answer::Silent);
            if is_silent || now >= *since + ROLLOUT_GRACE {
                nodes.push(format!("{} at {}", name.0.escape_debug(), address.escape_debug()));
            }
        }
        for (address, since) in &self.unanswered {
            if now >= *since + ROLLOUT_GRACE {
                nodes.push(address.to_string());
            }
        }
        nodes
    }

    pub(crate) fn handle_view(
        &mut self,
        own: &MemberName,
        before: &View,
        view: &View,
        now: Duration,
    ) {
        for member in &before.members {
            if member.leaving || member.name == *own || has_member(view, &member.name) {
                continue;
            }
            // This node may have skipped the view in which the member was leaving.
            let is_absent = view.absent.iter().any(|absent| absent.name == member.name);
            if is_absent || view.generation != before.generation {
                let size = before.members.iter().filter(|member| !member.leaving).count();
                self.size_before_failure = self.size_before_failure.max(Some(size));
                self.failed.push(FailedMember {
                    name: member.name.clone(),
                    address: member.address.to_string(),
                    was_listed: self.listed.contains(&member.name),
                    since: now,
                });
            }
        }
        self.failed.retain(|failed| {
            view.members.iter().all(|it| it.name != failed.name && it.address != failed.address)
        });
        self.failed.drain(..self.failed.len().saturating_sub(FAILED_MAX));
        self.listed.retain(|name| has_member(view, name));
        self.size_before_failure.take_if(|size| view.members.len() >= *size);
    }

    pub(crate) fn handle_tick(&mut self, seeds: &Seeds, view: &View, now: Duration) {
        let answers = seeds.addresses();
        if seeds.failed_lookups().is_empty() {
            self.seen_at.retain(|address, _| answers.contains_key(address));
        }
        let mut unanswered = BTreeMap::new();
        for (address, answer) in &answers {
            match answer {
                Answer::Node(name) if has_member(view, name) => {
                    self.seen_at.insert(*address, name.clone());
                    self.listed.insert(name.clone());
                }
                Answer::Silent | Answer::Refused(_) | Answer::SameName
                    if !self.seen_at.contains_key(address) =>
                {
                    // Behind NAT, or in the other family, it may be an address of a member.
                    let family = answers.keys().filter(|it| it.is_ipv4() == address.is_ipv4());
                    if family.count() > view.members.len() {
                        let since = self.unanswered.get(address).copied().unwrap_or(now);
                        unanswered.insert(*address, since);
                    }
                }
                Answer::Node(_)
                | Answer::Silent
                | Answer::Refused(_)
                | Answer::SameName
                | Answer::Closed => {}
            }
        }
        self.unanswered = unanswered;
        // The seeds say whether a node is still expected. If they never listed it, it is expected
        // until it is replaced or its port is closed.
        self.failed.retain(|failed| {
            let is_absent = view.absent.iter().any(|absent| absent.name == failed.name);
            let is_retired =
                failed.was_listed || seeds.has_answer(&failed.address, &Answer::Closed);
            self.seen_at.values().any(|name| *name == failed.name)
                || self.size_before_failure.is_some() && (is_absent || !is_retired)
        });
    }
}

fn has_member(view: &View, name: &MemberName) -> bool {
    view.members.iter().any(|member| member.name == *name)
}

#[cfg(test)]
mod tests {
    use protocol::{Copies, Member};

    use super::*;
    use crate::seeds::Found;

    const START: Duration = Duration::ZERO;
    const LATER: Duration = Duration::from_secs(3_600);

    fn view(generation: u64, numbers: &[usize]) -> View {
        let member = |number| Member {
            address: format!("192.0.2.{number}:7").into(),
            ..Member::without_process(format!("n{number}").as_str().into())
        };
        let members = numbers.iter().map(member).collect();
        View { generation, members, ..View::fixed([], Copies::All) }
    }

    /// The seeds of n1: itself, and the address of n2 if that has an answer.
    fn seeds(second: Option<Answer>) -> Seeds {
        let mut found = Found::default();
        for (answer, number) in [Answer::Node("n1".into())].into_iter().chain(second).zip(1..) {
            let text = format!("192.0.2.{number}:7");
            found.record_lookup(text.clone(), Ok(vec![text.parse().unwrap()]));
            found.record_answer(text.parse().unwrap(), answer, None);
        }
        let listed: Vec<String> = found.resolved.keys().cloned().collect();
        let mut seeds = Seeds::new(&"n1".into(), &listed);
        seeds.handle_found(found);
        seeds
    }

    fn after_end_of_n2(has_left: bool) -> MissingNodes {
        let mut missing = MissingNodes::default();
        let mut before = view(1, &[1, 2]);
        before.members[1].leaving = has_left;
        missing.handle_tick(&seeds(Some(Answer::Node("n2".into()))), &before, START);
        missing.handle_view(&"n1".into(), &before, &view(2, &[1]), START);
        missing
    }

    fn overdue(missing: &mut MissingNodes, second: Option<Answer>, now: Duration) -> String {
        let seeds = seeds(second);
        missing.handle_tick(&seeds, &view(2, &[1]), now);
        missing.overdue(&seeds, now).join(", ")
    }

    #[test]
    fn a_failed_member_is_missing_while_the_seeds_list_it() {
        let mut missing = after_end_of_n2(false);
        assert_eq!(overdue(&mut missing, Some(Answer::Silent), START), "n2 at 192.0.2.2:7");
        assert_eq!(overdue(&mut missing, Some(Answer::Closed), START), "", "it may restart");
        assert_eq!(overdue(&mut missing, Some(Answer::Closed), LATER), "n2 at 192.0.2.2:7");
        assert_eq!(overdue(&mut missing, None, LATER), "");
        assert!(missing.has_shrunk());
    }

    #[test]
    fn a_member_that_has_left_is_not_missing() {
        let mut missing = after_end_of_n2(true);
        for now in [START, LATER] {
            assert_eq!(overdue(&mut missing, Some(Answer::Silent), now), "");
        }
        assert!(!missing.has_shrunk());
    }

    #[test]
    fn a_node_that_starts_during_a_partition_misses_the_silent_seeds() {
        let mut missing = MissingNodes::default();
        assert_eq!(overdue(&mut missing, Some(Answer::Silent), START), "");
        assert_eq!(overdue(&mut missing, Some(Answer::Silent), LATER), "192.0.2.2:7");
    }

    #[test]
    fn a_member_that_no_seed_has_listed_is_forgotten_once_its_port_is_closed() {
        let mut missing = MissingNodes::default();
        missing.handle_view(&"n1".into(), &view(1, &[1, 2]), &view(2, &[1]), START);
        assert_eq!(overdue(&mut missing, Some(Answer::Closed), LATER), "");
    }

    #[test]
    fn members_that_no_seed_lists_are_missing_until_they_are_replaced() {
        let mut missing = MissingNodes::default();
        missing.handle_view(&"n1".into(), &view(1, &Vec::from_iter(1..100)), &view(2, &[1]), START);
        assert_eq!(overdue(&mut missing, None, LATER).split(", ").count(), FAILED_MAX);
        missing.handle_view(
            &"n1".into(),
            &view(2, &[1]),
            &view(2, &Vec::from_iter(101..200)),
            LATER,
        );
        assert_eq!(overdue(&mut missing, None, LATER), "");
    }
}
