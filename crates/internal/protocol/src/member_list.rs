//! The list of the members that count for a quorum, as nodes send and store it.

use serde::{Deserialize, Serialize};
use session::{Incarnation, Time};
use smallvec::SmallVec;
use smol_str::SmolStr;

use crate::membership::MemberName;

/// A member that counts for a quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ListedMember {
    /// Its name.
    pub name: MemberName,
    /// Its address; empty for a fixed member, and if only a logged view names it.
    pub address: SmolStr,
    /// True if it serves only with a quorum.
    pub needs_quorum: bool,
    /// True if the seeds have listed it.
    pub was_seed: bool,
}

/// One version of the list. A later version compares greater.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MemberList {
    /// Above that of every list that its author knew.
    pub number: u64,
    /// In the order in which they were added. Of exact halves, the first member that counts decides.
    pub members: Vec<ListedMember>,
}

impl MemberList {
    /// A list of members about which only the names are known.
    #[must_use]
    pub fn of_names(number: u64, names: impl IntoIterator<Item = MemberName>) -> Self {
        let member = |name| ListedMember { name, ..ListedMember::default() };
        Self { number, members: names.into_iter().map(member).collect() }
    }

    /// True if a member has this name.
    #[must_use]
    pub fn contains(&self, name: &MemberName) -> bool {
        self.members.iter().any(|member| member.name == *name)
    }
}

/// The list, and the changes of it that are under way. Part of the wire, and of the folder of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListState {
    /// The latest list that is known to have taken effect.
    pub settled: MemberList,
    /// Later lists that may have taken effect, the latest last.
    pub proposed: Vec<MemberList>,
    /// If the seeds have freed this side: the members that came before it in the old list.
    pub yields_to: Vec<ListedMember>,
}

impl From<MemberList> for ListState {
    fn from(settled: MemberList) -> Self {
        Self { settled, ..Self::default() }
    }
}

impl ListState {
    /// The lists of which a side needs a quorum, the latest last.
    pub fn lists(&self) -> impl Iterator<Item = &MemberList> {
        [&self.settled].into_iter().chain(&self.proposed)
    }

    /// The members of all these lists. A member may occur several times.
    pub fn members(&self) -> impl Iterator<Item = &ListedMember> {
        self.lists().flat_map(|list| &list.members)
    }

    /// True if a listed member serves only with a quorum. A list made of a logged view has none.
    #[must_use]
    pub fn is_binding(&self) -> bool {
        self.members().any(|member| member.needs_quorum)
    }

    /// The list with the highest number.
    #[must_use]
    pub fn latest(&self) -> &MemberList {
        self.proposed.last().unwrap_or(&self.settled)
    }

    /// False unless the lists are in order, and each has between one and the most members.
    #[must_use]
    pub fn is_well_formed(&self) -> bool {
        let sizes = 1..=Incarnation::MEMBERS_MAX;
        self.lists().is_sorted_by(|earlier, later| earlier < later)
            && self.lists().all(|list| sizes.contains(&(list.members.len() as u64)))
    }
}

/// What a list means to the process that reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListStanding {
    /// The process knows no list of a running cluster. Its list, if any, is from a session log.
    #[default]
    Stopped,
    /// The process is no member, or has no quorum.
    Lacking,
    /// The process is a member with a quorum.
    Held,
}

/// What a process tells its peers: first on each new link, and again after each change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListReport {
    /// The list that it knows.
    pub state: Option<ListState>,
    /// What that list means to it.
    pub standing: ListStanding,
    /// The address that it advertises; empty for a fixed member.
    pub address: SmolStr,
    /// True if it serves only with a quorum.
    pub needs_quorum: bool,
}

impl ListReport {
    /// The longest encoding. A node keeps one for each peer; a list of 50 members has 2 KiB.
    pub const BYTES_MAX: usize = 256 << 10;
}

/// The other members that a node must hear, or it may be about to withdraw. The default needs none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PeerNeed(Vec<Votes>);

/// What a node lacks for the quorum of one list.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Votes {
    weights: Vec<(Incarnation, usize)>,
    /// Above 0.
    missing: usize,
}

impl PeerNeed {
    /// Any `count` of these peers.
    #[must_use]
    pub fn any_of(peers: impl IntoIterator<Item = Incarnation>, count: usize) -> Self {
        let mut need = Self::default();
        need.add(peers.into_iter().map(|peer| (peer, 1)).collect(), count);
        need
    }

    /// Also needs peers whose `weights` add up to `missing`.
    pub(crate) fn add(&mut self, weights: Vec<(Incarnation, usize)>, missing: usize) {
        if missing > 0 {
            self.0.push(Votes { weights, missing });
        }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn is_met_by(&self, has_peer: impl Fn(Incarnation) -> bool) -> bool {
        self.0.iter().all(|Votes { weights, missing }| {
            let present = weights.iter().filter(|(peer, _)| has_peer(*peer));
            present.map(|(_, weight)| weight).sum::<usize>() >= *missing
        })
    }

    /// The latest time since which enough peers have been `heard`. If only `watched` of all `peers`
    /// send heartbeats, that share of the need is enough.
    pub(crate) fn met_since(
        &self,
        heard: impl Fn(Incarnation) -> Option<Time>,
        watched: usize,
        peers: usize,
    ) -> Option<Time> {
        let mut earliest = Time(u64::MAX);
        for Votes { weights, missing } in &self.0 {
            let mut times: SmallVec<(Time, usize), 8> = SmallVec::new();
            times.extend(weights.iter().filter_map(|(peer, it)| Some((heard(*peer)?, *it))));
            times.sort_unstable();
            let mut weight = 0;
            let (time, _) = times.iter().rev().find(|(_, of_peer)| {
                weight += of_peer;
                weight >= missing * watched / peers
            })?;
            earliest = earliest.min(*time);
        }
        Some(earliest)
    }
}
