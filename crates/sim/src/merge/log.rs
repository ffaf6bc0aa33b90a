//! One of several abstract membership logs: its voters, its leader, and what is proposed to it.

use std::collections::BTreeMap;

use protocol::{MembershipCommand, MembershipState, Node, View, Zone};
use session::{Incarnation, Time};

use super::World;
use super::process::{index_of, listed};
use crate::simulation::log::join;

/// A member is removed after this many milliseconds of silence.
const REMOVE_MS: u64 = 4_000;

/// A new generation removes nobody for this many milliseconds.
const GRACE_MS: u64 = 10_000;

/// The log of one generation.
pub(super) struct Log {
    state: MembershipState,
    began: Time,
    voters: Vec<usize>,
    pub(super) leader: Option<usize>,
    /// True while the silent members are too many to be removed (rule D5).
    pub(super) is_blocked: bool,
    silent_since: BTreeMap<Incarnation, Time>,
}

impl Log {
    /// A log with one voter, whose first command has led to `state`.
    pub(super) fn new(state: MembershipState, voter: usize, now: Time) -> Self {
        Self {
            state,
            began: now,
            voters: vec![voter],
            leader: Some(voter),
            is_blocked: false,
            silent_since: BTreeMap::new(),
        }
    }

    pub(super) const fn view(&self) -> &View {
        self.state.view()
    }

    /// True during a restore that cannot end without one of these processes.
    pub(super) fn awaits_any_of(&self, indexes: &[usize]) -> bool {
        let is_one =
            |incarnation| indexes.iter().any(|it| listed(self.view(), *it) == Some(incarnation));
        self.view().is_restoring() && self.state.unsynced().any(is_one)
    }
}

impl World {
    /// Elects a leader, which removes silent members and chooses the voters.
    pub(super) fn lead(&mut self, log: usize) {
        let Log { voters, leader, .. } = &self.logs[log];
        let has_quorum = |candidate: &usize| {
            let votes = voters.iter().filter(|voter| self.follows(**voter, *candidate, log));
            self.follows(*candidate, *candidate, log) && 2 * votes.count() > voters.len()
        };
        let leader = leader.iter().chain(voters).copied().find(has_quorum);
        self.logs[log].leader = leader;
        let Some(leader) = leader else { return };
        let members = self.logs[log].view().members.iter();
        let (near, silent): (Vec<_>, Vec<_>) =
            members.partition(|member| self.follows(index_of(member), leader, log));
        let others = near.iter().map(|member| index_of(member)).filter(|other| *other != leader);
        let mut voters: Vec<usize> = std::iter::once(leader).chain(others).take(5).collect();
        voters.truncate((voters.len() - 1) | 1);
        let is_blocked = silent.len() >= near.len() && silent.len() > 1;
        let silent: Vec<Incarnation> = silent.iter().filter_map(|it| it.incarnation).collect();
        let (entry, now) = (&mut self.logs[log], self.now);
        entry.voters = voters;
        entry.is_blocked = is_blocked;
        entry.silent_since.retain(|member, _| silent.contains(member));
        let may_remove = !is_blocked && now.since(entry.began) >= GRACE_MS;
        for incarnation in silent {
            let since = *self.logs[log].silent_since.entry(incarnation).or_insert(now);
            if may_remove && now.since(since) >= REMOVE_MS {
                self.append(log, &MembershipCommand::Remove { incarnation, accept_loss: true });
            }
        }
        let node = self.processes[leader].node.as_ref();
        if let Some(incarnation) = node.and_then(|node| node.expired_absent(now).next()) {
            self.append(log, &MembershipCommand::ExpireAbsent { incarnation });
        }
    }

    /// A process that stops cleanly makes the other members the voters.
    pub(super) fn hand_over_vote(&mut self, index: usize) {
        let Some(log) = self.processes[index].log() else { return };
        let members = self.logs[log].view().members.iter().map(index_of);
        self.logs[log].voters =
            members.filter(|it| *it != index && self.reaches(*it, index)).collect();
    }

    /// True if the process follows the log and reaches `leader`.
    pub(super) fn follows(&self, index: usize, leader: usize, log: usize) -> bool {
        self.processes[index].log() == Some(log) && self.reaches(index, leader)
    }

    /// The process proposes what it needs, if it reaches its leader.
    pub(super) fn propose(&mut self, index: usize) {
        self.prepare_to_join(index);
        let process = &self.processes[index];
        let Some((log, view)) = &process.cluster else { return };
        if !self.logs[*log].leader.is_some_and(|leader| self.reaches(index, leader)) {
            return;
        }
        let commands = match listed(view, index) {
            None if process.is_stopping => Vec::new(),
            None => vec![join(process.name.clone(), Zone::default(), index as u64)],
            Some(incarnation) if process.given_up.contains(&incarnation) => {
                vec![MembershipCommand::Remove { incarnation, accept_loss: true }]
            }
            Some(incarnation) => {
                let epochs = view.layouts.iter().skip(1).map(|layout| layout.epoch);
                let synced = epochs.filter(|epoch| process.synced.contains(epoch));
                let synced = synced.map(|epoch| MembershipCommand::Synced { incarnation, epoch });
                let has_handed_over = |node: &Node| node.handoff_progress().is_complete();
                let departure = if !view.is_leaving(incarnation) {
                    Some(MembershipCommand::Drain { incarnation })
                } else if process.node.as_ref().is_some_and(has_handed_over) {
                    Some(MembershipCommand::Leave { incarnation })
                } else {
                    None
                };
                synced.chain(departure.filter(|_| process.is_stopping)).collect()
            }
        };
        let log = *log;
        commands.iter().for_each(|command| self.append(log, command));
    }

    fn append(&mut self, log: usize, command: &MembershipCommand) {
        let state = &mut self.logs[log].state;
        if state.apply(state.view().epoch + 1, command).is_ok() {
            self.trace(|_| format!("log {log}: {command:?}"));
        }
    }
}
