//! Recognises a process that is a member again under a new incarnation.

use std::collections::BTreeMap;

use session::{Incarnation, SKEW_MS_MAX, Time};

use crate::limits::REQUEST_MS_MAX;
use crate::membership::{Member, View};

/// How long a departed member is remembered, in milliseconds. By then no commit that it sent or got
/// is repeated any more.
const REMEMBERED_MS: u64 = REQUEST_MS_MAX + 2 * SKEW_MS_MAX;

/// The members that have left the view in the last minute.
// Rule requests-outlast-removal (V15).
#[derive(Clone, Default, Hash)]
pub(super) struct DepartedMembers {
    departed: BTreeMap<Incarnation, DepartedMember>,
    /// The first known incarnation of each process that has had several.
    first: BTreeMap<Incarnation, Incarnation>,
}

#[derive(Clone, Hash)]
struct DepartedMember {
    member: Member,
    since: Time,
    /// False if it has left for good, or its name is in use again.
    may_return: bool,
}

impl DepartedMembers {
    /// Notes who has left between two views, and who is back.
    pub(super) fn follow(&mut self, earlier: &View, view: &View, now: Time) {
        for member in &earlier.members {
            let Some(gone) = member.incarnation.filter(|it| !view.contains(*it)) else { continue };
            let is_absent = view.absent.iter().any(|absent| absent.incarnation == gone);
            let may_return = is_absent || earlier.generation != view.generation;
            let member = member.clone();
            self.departed.insert(gone, DepartedMember { member, since: now, may_return });
        }
        // A higher generation may name a process that a lower one has removed.
        self.departed.retain(|incarnation, _| !view.contains(*incarnation));
        for (gone, departed) in &mut self.departed {
            let named = view.members.iter().find(|member| member.name == departed.member.name);
            let Some(named) = named else { continue };
            departed.may_return = false;
            if let Some(present) = named.incarnation.filter(|_| departed.member.continues_as(named))
            {
                let first = self.first.get(gone).copied().unwrap_or(*gone);
                self.first.insert(present, first);
            }
        }
    }

    /// The same number for all incarnations of one process.
    pub(super) fn first(&self, incarnation: Incarnation) -> Incarnation {
        self.first.get(&incarnation).copied().unwrap_or(incarnation)
    }

    /// The incarnation under which the process of a departed member is in the view.
    pub(super) fn successor(&self, gone: Incarnation, view: &View) -> Option<Incarnation> {
        let departed = &self.departed.get(&gone)?.member;
        view.members.iter().find(|member| departed.continues_as(member))?.incarnation
    }

    /// True if the process of a departed member may join again.
    pub(super) fn may_return(&self, gone: Incarnation) -> bool {
        self.departed.get(&gone).is_some_and(|departed| departed.may_return)
    }

    /// Forgets members that left long ago. Returns the [`first`](Self::first) incarnations of the
    /// processes that are not known under any other.
    pub(super) fn expire(&mut self, now: Time) -> Vec<Incarnation> {
        let mut ended = Vec::new();
        self.departed.retain(|gone, departed| {
            let is_recent = now.since(departed.since) <= REMEMBERED_MS;
            if !is_recent {
                ended.push(self.first.remove(gone).unwrap_or(*gone));
            }
            is_recent
        });
        ended.retain(|first| {
            !self.departed.contains_key(first) && !self.first.values().any(|other| other == first)
        });
        ended
    }
}
