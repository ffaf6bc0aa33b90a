//! The processes that may have confirmed an end, and whether the cluster has their ends.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use session::Time;
use smol_str::SmolStr;

use crate::limits::{KNOWN_PROCESSES_MAX, LONG_ABSENCE_MS};
use crate::membership::{MemberName, View};

/// Processes by their start numbers, with their names.
pub type Processes = BTreeMap<u64, MemberName>;

/// The present members, and those of the last `persistence.max_age`. The ends of a *settled* process
/// are with other processes of this list. Part of the format of logs, and of a message.
// Rule known-processes (J5).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownProcesses(BTreeMap<u64, KnownProcess>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct KnownProcess {
    name: MemberName,
    /// When it was last known to run, or was settled or written off.
    seen: Time,
    is_settled: bool,
}

/// The write-off of a process is a settled entry with this name, which no node can have. So every
/// release merges it and passes it on, and none waits for it.
const WRITE_OFF: MemberName = MemberName(SmolStr::new_static(""));

/// Start numbers are random, so no process has this one.
const fn write_off_key(start: u64) -> u64 {
    !start
}

/// The known processes of a member, as it sends them to the other members of a stable view.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessList {
    /// The generation of that view, and the epoch of its layout.
    pub view: (u64, u64),
    /// What the sender knows.
    pub processes: KnownProcesses,
}

impl KnownProcesses {
    /// These processes ran at that time, so they may have confirmed further ends.
    pub fn note_running(&mut self, processes: &Processes, time: Time) {
        processes
            .iter()
            .for_each(|(start, name)| self.entry(*start, name, time).is_settled = false);
    }

    /// The ends of this process are with other known processes.
    pub fn settle(&mut self, start: u64, name: &MemberName, now: Time) {
        self.entry(start, name, now).is_settled = true;
    }

    /// Notes the members that are gone in the view `after`. One that has left has handed its ends
    /// over. The process `own` can tell that only if it has stayed the same member.
    pub(super) fn note_departures(&mut self, before: &View, after: &View, own: u64, now: Time) {
        let incarnation_in =
            |view: &View| view.members.iter().find(|it| it.start == own).map(|it| it.incarnation);
        if incarnation_in(before).is_none() {
            return;
        }
        let is_witness = before.generation == after.generation
            && incarnation_in(before) == incarnation_in(after)
            && !after.has_lost_slots_since(before.epoch);
        for member in &before.members {
            let successor = after.members.iter().find(|it| it.name == member.name);
            if successor.is_some_and(|it| it.start == member.start) {
                continue;
            }
            let is_absent = after.absent.iter().any(|it| it.start == member.start);
            let has_left = is_witness && member.leaving && successor.is_none() && !is_absent;
            self.entry(member.start, &member.name, now).is_settled |= has_left;
        }
    }

    /// Adds what another member knows. The `members` of both still run, whatever it says.
    pub(super) fn merge(&mut self, other: Self, members: &Processes) {
        for (start, KnownProcess { name, seen, is_settled }) in other.0 {
            if !members.contains_key(&start) {
                self.entry(start, &name, seen).is_settled |= is_settled;
            }
        }
    }

    /// Forgets the processes that were last seen before `time`, except the `members`.
    pub(super) fn forget_before(&mut self, time: Time, members: &Processes) {
        self.0.retain(|start, process| process.seen >= time || members.contains_key(start));
        let surplus = self.0.len().saturating_sub(KNOWN_PROCESSES_MAX);
        if surplus > 0 {
            // Settled ones go first: a restore that needs a forgotten process waits.
            let former = self.0.iter().filter(|(start, _)| !members.contains_key(start));
            let mut order: Vec<_> =
                former.map(|(start, it)| (!it.is_settled, it.seen, *start)).collect();
            order.sort_unstable();
            for (_, _, start) in order.into_iter().take(surplus) {
                self.0.remove(&start);
            }
        }
    }

    pub(super) fn is_settled(&self, start: u64) -> bool {
        self.0.get(&start).is_some_and(|process| process.is_settled)
    }

    /// A restore lacks the log of this process, which may have the only copies, or has gone on
    /// without its node.
    pub(super) fn note_missed(&mut self, start: u64, now: Time) {
        if !self.was_missed(start) {
            self.settle(missed_key(start), &WRITE_OFF, now);
        }
    }

    fn was_missed(&self, start: u64) -> bool {
        self.0.contains_key(&missed_key(start))
    }

    /// The processes that are no members, unless their nodes are back with their logs.
    fn absent(&self, members: &Processes) -> impl Iterator<Item = (u64, &KnownProcess)> {
        let is_back =
            |it: &KnownProcess| it.is_settled && members.values().any(|name| *name == it.name);
        let all = self.0.iter().map(|(start, process)| (*start, process));
        all.filter(move |(start, it)| {
            it.name != WRITE_OFF && !members.contains_key(start) && !is_back(it)
        })
    }

    /// True if the log of an absent process may yet bring sessions. A process that was missed has
    /// not emptied its log, even if it is settled.
    pub(super) fn expects_log(&self, members: &Processes) -> bool {
        self.absent(members).any(|(start, it)| {
            (!it.is_settled || self.was_missed(start)) && !self.is_written_off(start, it.seen)
        })
    }

    /// Writes off each absent process that is long gone, unless a restore still misses it.
    pub(super) fn write_off_absent(&mut self, members: &Processes, now: Time) {
        for (start, process) in self.clone().absent(members) {
            let is_missed = !process.is_settled && self.was_missed(start);
            if now.since(process.seen) > LONG_ABSENCE_MS && !is_missed {
                self.settle(write_off_key(start), &WRITE_OFF, now);
            }
        }
    }

    /// True if the cluster has served without this process until long after it last `ran`.
    pub(super) fn is_written_off(&self, start: u64, ran: Time) -> bool {
        self.0.get(&write_off_key(start)).is_some_and(|it| it.seen.since(ran) > LONG_ABSENCE_MS)
    }

    /// The processes that may hold ends which no other has, and when each was last seen.
    pub(super) fn unsettled(&self) -> impl Iterator<Item = (u64, &MemberName, Time)> {
        let unsettled = self.0.iter().filter(|(_, process)| !process.is_settled);
        unsettled.map(|(start, process)| (*start, &process.name, process.seen))
    }

    fn entry(&mut self, start: u64, name: &MemberName, seen: Time) -> &mut KnownProcess {
        let new = || KnownProcess { name: name.clone(), seen, is_settled: false };
        let process = self.0.entry(start).or_insert_with(new);
        process.seen = process.seen.max(seen);
        process
    }
}

/// The processes of the members.
pub(super) fn processes_of(view: &View) -> Processes {
    view.members.iter().map(|member| (member.start, member.name.clone())).collect()
}

/// The key of the entry that marks a process as missed. It has the form of a write-off.
const fn missed_key(start: u64) -> u64 {
    start ^ (1 << 63)
}

#[cfg(test)]
mod tests {
    use session::Incarnation;

    use super::*;
    use crate::fixtures::{NOW, agreed};
    use crate::membership::AbsentMember;

    /// Tests rule known-processes (J5).
    #[test]
    fn only_a_member_that_has_left_in_order_is_settled() {
        let settles = |is_leaving, change: fn(&mut View)| {
            let mut before = agreed(5, &[&[1, 2]]);
            before.members[1].leaving = is_leaving;
            let mut after = agreed(6, &[&[1]]);
            change(&mut after);
            let mut known = KnownProcesses::default();
            known.note_departures(&before, &after, 1, NOW);
            known.is_settled(2)
        };
        assert!(settles(true, |_| {}));
        assert!(!settles(false, |_| {}));
        assert!(!settles(true, |after| after.generation += 1));
        assert!(!settles(true, |after| after.members[0].incarnation = Some(Incarnation(6))));
        assert!(!settles(true, |after| {
            let name = "n0002".into();
            after.absent.push(AbsentMember { name, incarnation: Incarnation(2), start: 2 });
        }));
    }

    /// Tests rule known-processes (J5).
    #[test]
    fn no_list_settles_a_member() {
        let members = processes_of(&agreed(5, &[&[1, 2]]));
        let mut other = KnownProcesses::default();
        [2, 3].into_iter().for_each(|start| other.settle(start, &"n".into(), NOW));
        let mut known = KnownProcesses::default();
        known.note_running(&members, NOW);
        known.merge(other, &members);
        assert_eq!([2, 3].map(|start| known.is_settled(start)), [false, true]);
    }

    #[test]
    fn bound_known_processes_max() {
        let mut known = KnownProcesses::default();
        known.note_running(&[(0, "n".into())].into(), Time(0));
        for start in 1..=KNOWN_PROCESSES_MAX as u64 {
            known.settle(start, &"n".into(), Time(start));
        }
        known.forget_before(Time(0), &Processes::new());
        assert_eq!(known.0.len(), KNOWN_PROCESSES_MAX);
        assert_eq!(known.unsettled().count(), 1);
        assert_eq!([1, 2].map(|start| known.is_settled(start)), [false, true]);
    }
}
