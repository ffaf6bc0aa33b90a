//! Founds a cluster exactly once. A pure state machine.
//!
//! ```text
//!  not joined ── lowest name of `expect` new nodes ──► candidate: votes for itself
//!     │                                                     │ `expect` votes: founds the cluster
//!     └── sees a candidate ──► votes for it ─────┐          ▼
//!                                                └──────► joined ◄── finds an existing group
//! ```
//!
//! Nodes repeatedly send each other their state. A node votes for one founding candidate and
//! persists the vote before announcing it. Two candidates cannot both have a majority, so two
//! clusters cannot be founded, whatever messages are lost, late or duplicated. Counting the nodes
//! that answer is not enough for that: see decision 015.
//!
//! A candidate that hears of another one with a lower name withdraws permanently, and its
//! supporters follow it. Nothing else changes a vote: neither a restart nor a silent candidate.
//!
//! The majority is counted over the nodes behind the configured seeds. One seed may be a DNS name
//! for many nodes, so a node becomes a candidate only after it has resolved the seeds, and needs
//! more than half of the resulting nodes, whatever `expect` says.
//!
//! The founder also names the first voters: itself and its supporters, three of them if there are
//! enough. All of them start with the same first log entry, so the cluster survives the loss of one
//! disk: decision 020.

use std::collections::BTreeMap;

use protocol::MemberName;
use serde::{Deserialize, Serialize};

use crate::raft_types::{RaftGroup, RaftId};
use crate::voters::voters_among;

/// Generation of a newly founded cluster; each recovery adds one.
const FIRST_GENERATION: u64 = 1;

/// A node that may found the cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FoundingCandidate {
    /// Its name.
    pub name: MemberName,
    /// Its Raft id. A node with a wiped disk is a different candidate.
    pub raft_id: RaftId,
}

/// Bootstrap state of a node. Persisted before any other node hears of it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum BootstrapState {
    /// In no cluster yet.
    NotJoined {
        /// The candidate it votes for; itself, if it is a candidate.
        supports: Option<FoundingCandidate>,
    },
    /// In the cluster of this group. If the founder is alone, it is the first voter.
    Joined(RaftGroup),
    /// In the cluster of this group, which starts with these voters. Nodes pass this on until there
    /// is a cluster snapshot, so that no single node is needed.
    Founded {
        /// The group.
        group: RaftGroup,
        /// The first voters, including the founder.
        voters: BTreeMap<RaftId, MemberName>,
    },
}

impl BootstrapState {
    /// The group of a node in this state.
    #[must_use]
    pub const fn group(&self) -> Option<RaftGroup> {
        match self {
            Self::NotJoined { .. } => None,
            Self::Joined(group) | Self::Founded { group, .. } => Some(*group),
        }
    }
}

/// What nodes send each other during the bootstrap.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BootstrapMessage {
    /// The sender.
    pub from: FoundingCandidate,
    /// Its persisted state.
    pub bootstrap_state: BootstrapState,
}

/// Why a node cannot take part in the bootstrap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    /// Two halves could each found a cluster. Set `expect` to more than half of the nodes that
    /// start together.
    #[error(
        "expect = {expect} is not more than half of the {nodes} nodes that start together; raise it"
    )]
    ExpectTooSmall {
        /// The configured value.
        expect: usize,
        /// Number of nodes: the seeds and this one.
        nodes: usize,
    },
}

/// What the caller must do now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapStep {
    /// Persist this state, then call [`Bootstrap::handle_persisted`].
    Persist(BootstrapState),
    /// Nothing; send the bootstrap message again later.
    Wait(WaitReason),
    /// Nothing more: the node has joined. If it is one of the first voters, it initialises the
    /// group, also after a restart in between.
    Done {
        /// Which group it is in.
        group: RaftGroup,
    },
}

/// What a node waits for, shown to operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// More nodes must answer.
    MoreNodes {
        /// Nodes that answered, including this one.
        answered: usize,
        /// Nodes needed.
        expect: usize,
    },
    /// The node with the lowest name must become a candidate.
    LowerName(MemberName),
    /// This candidate must found the cluster. If its disk is lost, no node knows whether it did; in
    /// that case, move away the data directory of every node that never joined.
    Founder(FoundingCandidate),
    /// More nodes must vote for this one.
    Votes {
        /// Votes, including its own.
        votes: usize,
        /// Votes needed.
        expect: usize,
    },
    /// Nodes of two clusters with the same name answer. Correct the seeds.
    TwoClusters,
}

/// Bootstrap of one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Bootstrap {
    local: FoundingCandidate,
    expect: usize,
    /// Nodes behind the seeds, including this one. `None` until they are resolved.
    nodes: Option<usize>,
    voters_max: usize,
    /// As persisted.
    bootstrap_state: BootstrapState,
    /// The latest message of each other node. Not persisted.
    introductions: BTreeMap<MemberName, BootstrapMessage>,
}

impl Bootstrap {
    /// Creates the bootstrap of a node that starts with this persisted state. `nodes` counts the
    /// seeds and this node; without seeds, `nodes` and `expect` are 1. There are at most
    /// `voters_max` first voters.
    ///
    /// # Errors
    /// `expect` would allow two clusters.
    pub fn new(
        local: FoundingCandidate,
        bootstrap_state: BootstrapState,
        nodes: usize,
        expect: usize,
        voters_max: usize,
    ) -> Result<Self, BootstrapError> {
        if expect.saturating_mul(2) <= nodes {
            return Err(BootstrapError::ExpectTooSmall { expect, nodes });
        }
        Ok(Self {
            local,
            expect,
            nodes: None,
            voters_max,
            bootstrap_state,
            introductions: BTreeMap::new(),
        })
    }

    /// The seeds resolve to this many nodes, including this one. The greatest number counts: a name
    /// server may omit some.
    pub fn handle_seeds(&mut self, nodes: usize) {
        self.nodes = self.nodes.max(Some(nodes));
    }

    /// Votes that a founder needs, including its own.
    #[must_use]
    pub fn quorum(&self) -> usize {
        self.expect.max(self.nodes.map_or(0, |nodes| nodes / 2 + 1))
    }

    /// The message to send to the other nodes.
    #[must_use]
    pub fn introduction(&self) -> BootstrapMessage {
        BootstrapMessage { from: self.local.clone(), bootstrap_state: self.bootstrap_state.clone() }
    }

    /// Handles the message of another node. Call [`Self::step`] afterwards.
    pub fn handle_introduction(&mut self, message: BootstrapMessage) {
        if message.from.name == self.local.name {
            return;
        }
        let known = self.introductions.get(&message.from.name);
        // A node that joined stays joined; a message that says otherwise is old.
        let is_stale = known.is_some_and(|known| {
            known.from == message.from && known.bootstrap_state.group().is_some()
        });
        if !is_stale {
            self.introductions.insert(message.from.name.clone(), message);
        }
    }

    /// The state of [`BootstrapStep::Persist`] is on the disk.
    pub fn handle_persisted(&mut self, bootstrap_state: BootstrapState) {
        self.bootstrap_state = bootstrap_state;
    }

    /// What this node must do now.
    #[must_use]
    pub fn step(&self) -> BootstrapStep {
        let supports = match &self.bootstrap_state {
            BootstrapState::Joined(group) | BootstrapState::Founded { group, .. } => {
                return BootstrapStep::Done { group: *group };
            }
            BootstrapState::NotJoined { supports } => supports,
        };
        if let Some(step) = self.join() {
            return step;
        }
        match supports {
            Some(candidate) if *candidate == self.local => self.advance_candidacy(),
            Some(candidate) => self.follow(candidate),
            None => self.choose(),
        }
    }

    /// Joins the group of other nodes, if there is one.
    fn join(&self) -> Option<BootstrapStep> {
        let states = || self.introductions.values().map(|message| &message.bootstrap_state);
        let groups = || states().filter_map(BootstrapState::group);
        // Ignore nodes of earlier generations; they are not a second cluster.
        let group = groups().max()?;
        if groups().any(|other| other.generation == group.generation && other != group) {
            return Some(BootstrapStep::Wait(WaitReason::TwoClusters));
        }
        // Not every node still knows the first voters.
        let founded = states().find(|state| {
            matches!(state, BootstrapState::Founded { group: theirs, .. } if *theirs == group)
        });
        Some(BootstrapStep::Persist(founded.cloned().unwrap_or(BootstrapState::Joined(group))))
    }

    fn advance_candidacy(&self) -> BootstrapStep {
        let lower = self.candidates().find(|candidate| candidate.name < self.local.name);
        if let Some(lower) = lower {
            return vote_for(lower);
        }
        let supporters = self
            .introductions
            .values()
            .filter(|message| supported_candidate(message) == Some(&self.local));
        let supporters: Vec<&FoundingCandidate> =
            std::iter::once(&self.local).chain(supporters.map(|message| &message.from)).collect();
        let (votes, expect) = (supporters.len(), self.quorum());
        if votes < expect || self.nodes.is_none() {
            return BootstrapStep::Wait(WaitReason::Votes { votes, expect });
        }
        let group = RaftGroup { generation: FIRST_GENERATION, founder: self.local.raft_id };
        let count = voters_among(votes, self.voters_max);
        if count == 1 {
            return BootstrapStep::Persist(BootstrapState::Joined(group));
        }
        let voters = supporters.iter().take(count).map(|first| (first.raft_id, first.name.clone()));
        BootstrapStep::Persist(BootstrapState::Founded { group, voters: voters.collect() })
    }

    /// Only the candidate itself can redirect its supporters.
    fn follow(&self, candidate: &FoundingCandidate) -> BootstrapStep {
        let its_message =
            self.introductions.get(&candidate.name).filter(|message| message.from == *candidate);
        let next =
            its_message.and_then(supported_candidate).filter(|next| next.name < candidate.name);
        match next {
            Some(next) => vote_for(next),
            None => BootstrapStep::Wait(WaitReason::Founder(candidate.clone())),
        }
    }

    fn choose(&self) -> BootstrapStep {
        if let Some(lowest) = self.candidates().min() {
            return vote_for(lowest);
        }
        let (answered, expect) = (1 + self.introductions.len(), self.quorum());
        if answered < expect || self.nodes.is_none() {
            return BootstrapStep::Wait(WaitReason::MoreNodes { answered, expect });
        }
        match self.introductions.keys().next().filter(|lowest| **lowest < self.local.name) {
            Some(lowest) => BootstrapStep::Wait(WaitReason::LowerName(lowest.clone())),
            None => vote_for(&self.local),
        }
    }

    fn candidates(&self) -> impl Iterator<Item = &FoundingCandidate> {
        let all = self.introductions.values();
        all.filter(|message| supported_candidate(message) == Some(&message.from))
            .map(|message| &message.from)
    }
}

fn vote_for(candidate: &FoundingCandidate) -> BootstrapStep {
    BootstrapStep::Persist(BootstrapState::NotJoined { supports: Some(candidate.clone()) })
}

fn supported_candidate(message: &BootstrapMessage) -> Option<&FoundingCandidate> {
    match &message.bootstrap_state {
        BootstrapState::NotJoined { supports } => supports.as_ref(),
        BootstrapState::Joined(_) | BootstrapState::Founded { .. } => None,
    }
}

#[cfg(test)]
mod tests;
