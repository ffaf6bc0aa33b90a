//! The members that this node suspects, because they do not answer it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use protocol::Member;
use session::Incarnation;

/// A new member is not suspected for this long: the connection with it has yet to be made.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct SuspectedMembers {
    /// For each member that has not answered yet, since when it is known; `None` for the others.
    unanswered: BTreeMap<Incarnation, Option<Duration>>,
    suspected: BTreeSet<Incarnation>,
}

impl SuspectedMembers {
    pub(crate) const fn get(&self) -> &BTreeSet<Incarnation> {
        &self.suspected
    }

    /// True if that member is not suspected.
    pub(crate) fn answers(&self, member: &Member) -> bool {
        member.incarnation.is_some_and(|it| !self.suspected.contains(&it))
    }

    /// Suspects the unreachable members, except new ones.
    pub(crate) fn update(
        &mut self,
        members: &[Member],
        unreachable: BTreeSet<Incarnation>,
        now: Duration,
    ) {
        let since = |member| {
            let since = self.unanswered.get(&member).copied().unwrap_or(Some(now));
            (member, since.filter(|_| unreachable.contains(&member)))
        };
        self.unanswered = members.iter().filter_map(|it| it.incarnation).map(since).collect();
        let is_new = |member: &Incarnation| {
            let since = self.unanswered.get(member).copied().flatten();
            since.is_some_and(|since| now < since + FIRST_ANSWER_TIMEOUT)
        };
        self.suspected = unreachable.into_iter().filter(|member| !is_new(member)).collect();
    }
}
