//! Gives each process its surroundings, and carries out what [`protocol::clusters`] decides.

use protocol::clusters::{ClusterPolicy, ClusterStep, ReachedNode, Surroundings, next_generation};
use protocol::persistence::Founding;
use protocol::wire::WIRE_VERSION;
use protocol::{MembershipCommand, MembershipState, Rule};

use super::log::Log;
use super::process::{index_of, listed};
use super::{SLOTS, World};
use crate::Violation;

const POLICY: ClusterPolicy =
    ClusterPolicy { expect: 1, silent_wait_ms: 20_000, needs_majority: false };

/// Another cluster counts as in sight for this many milliseconds after it was last seen.
const SIGHT_MS: u64 = 3_000;

/// After a founding, another cluster may exist for this many milliseconds.
const FOUNDING_MS: u64 = 30_000;

impl World {
    pub(super) fn decide(&mut self, index: usize) -> Result<(), Violation> {
        if let Some(log) = self.processes[index].log()
            && let Some(leader) = self.logs[log].leader.filter(|it| self.reaches(index, *it))
        {
            self.adopt(index, log)?;
            if leader != index || !(self.logs[log].is_blocked || self.is_overtaken(index)) {
                self.processes[index].led_at = self.now;
            }
        }
        self.look_around(index);
        match self.surroundings(index).decide_with(&POLICY, self.scenario.rules) {
            ClusterStep::Stay => Ok(()),
            ClusterStep::Found if self.founding(index) == Founding::Wait => Ok(()),
            ClusterStep::Found => self.found(index),
            ClusterStep::Recover => self.recover(index),
            ClusterStep::Follow(generation) => {
                let log = self.logs.iter().position(|log| log.view().generation == generation);
                log.map_or(Ok(()), |log| self.adopt(index, log))
            }
        }
    }

    fn leads(&self, index: usize) -> bool {
        self.processes[index].log().is_some_and(|log| self.logs[log].leader == Some(index))
    }

    /// True if a process in reach follows a higher generation that has lost its leader.
    fn is_overtaken(&self, index: usize) -> bool {
        let own = self.processes[index].generation();
        let is_ahead = |other: &usize| self.processes[*other].generation() > own;
        self.in_reach(index).filter(is_ahead).any(|other| !self.has_leader(other))
    }

    fn has_leader(&self, index: usize) -> bool {
        let leader = self.processes[index].log().and_then(|log| self.logs[log].leader);
        leader.is_some_and(|leader| self.reaches(index, leader))
    }

    fn surroundings(&self, index: usize) -> Surroundings<'_> {
        let process = &self.processes[index];
        let others = || self.in_reach(index).filter(|other| *other != index);
        let reached = |other: usize| {
            let is_listed = process.view().is_some_and(|view| listed(view, other).is_some());
            let node = ReachedNode {
                generation: self.processes[other].generation(),
                leads: self.leads(other),
                has_leader: self.has_leader(other),
                is_member: is_listed && self.processes[other].node.is_some(),
                takes_part: true,
            };
            (self.processes[other].name.clone(), node)
        };
        let views = others().filter_map(|other| self.processes[other].view());
        let views = views.filter(|view| self.may_follow(index, view));
        Surroundings {
            name: &process.name,
            view: process.view(),
            is_member: process.node.is_some(),
            leads: self.leads(index),
            stuck_ms: self.now.since(process.led_at),
            reached: others().map(reached).collect(),
            other_views: views.filter(|it| Some(it.generation) != process.generation()).collect(),
            outranked_ms: process.outranked_since.map_or(0, |since| self.now.since(since)),
            seeds: self.seeds,
            has_founding_majority: false,
        }
    }

    /// Notes the epochs of the processes in reach, and whether they belong to another cluster.
    // Rule unknown-is-not-absent (V16).
    fn look_around(&mut self, index: usize) {
        let own = self.processes[index].view();
        let peers = || self.in_reach(index).filter_map(|it| Some((it, self.processes[it].view()?)));
        let highest = peers().map(|(_, view)| view.epoch).max().unwrap_or(0);
        let sees_other = peers().any(|(peer, view)| {
            own.is_some_and(|own| own.generation != view.generation || listed(own, peer).is_none())
        });
        let is_outranked = peers().any(|(peer, view)| {
            self.leads(peer) && Some(view.generation) > own.map(|own| own.generation)
        });
        let process = &mut self.processes[index];
        process.highest = process.highest.max(highest);
        process.outranked_since = is_outranked.then(|| process.outranked_since.unwrap_or(self.now));
        if sees_other {
            process.expect_other_cluster(SIGHT_MS, self.now);
        }
    }

    fn found(&mut self, index: usize) -> Result<(), Violation> {
        self.check_founding(index)?;
        self.report.foundings += 1;
        self.processes[index].expect_other_cluster(FOUNDING_MS, self.now);
        let generation = self.draw_generation(index);
        let copies = self.draw_copies();
        let command = MembershipCommand::Begin { generation, copies, protocol: WIRE_VERSION };
        let state = MembershipState::new(SLOTS, self.scenario.rules);
        self.begin_log(index, state, generation, &command)
    }

    fn recover(&mut self, index: usize) -> Result<(), Violation> {
        self.report.recoveries += 1;
        let generation = self.draw_generation(index);
        let surroundings = self.surroundings(index);
        let Some(view) = surroundings.view else { return Ok(()) };
        let members = view.members.iter().filter(|member| {
            index_of(member) == index || surroundings.companions().any(|it| *it == member.name)
        });
        let survivors = members.filter_map(|member| member.incarnation).collect();
        let state = MembershipState::of_view(view.clone(), SLOTS, self.scenario.rules);
        let command = MembershipCommand::Recover { generation, survivors };
        self.begin_log(index, state, generation, &command)
    }

    fn draw_generation(&mut self, index: usize) -> u64 {
        let is_random = !self.scenario.rules.off(Rule::RandomGeneration);
        let random = if is_random { self.rng.u64(..) } else { 0 };
        next_generation(self.processes[index].highest, random, self.now)
    }

    /// The process begins a log with this command, whose index is the generation.
    fn begin_log(
        &mut self,
        index: usize,
        mut state: MembershipState,
        generation: u64,
        command: &MembershipCommand,
    ) -> Result<(), Violation> {
        let refused = |error| Violation::new("I-MERGE", format!("{command:?} is refused: {error}"));
        state.apply(generation, command).map_err(refused)?;
        if self.founding(index) == Founding::Restore {
            state.begin_restore(self.restoring_members(index));
        }
        let log = self.logs.len();
        self.trace(|world| {
            format!("{} begins log {log}: {command:?}", world.processes[index].name)
        });
        self.logs.push(Log::new(state, index, self.now));
        self.adopt(index, log)?;
        self.propose(index);
        Ok(())
    }
}
