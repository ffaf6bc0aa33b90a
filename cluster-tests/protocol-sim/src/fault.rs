//! The kinds of faults. Each seed draws some of them.

pub(crate) mod injection;
pub(crate) mod schedule;

use clap::ValueEnum;

use crate::scenario::Views;

/// A kind of fault. Each seed draws a subset (swarm testing: Groce et al., ISSTA 2012), because
/// faults that are always present hide each other. With a fixed view, only those up to
/// [`Self::LowBandwidth`] are possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum FaultKind {
    /// Messages are lost.
    Loss,
    /// Messages are duplicated.
    Duplicate,
    /// Messages overtake each other.
    Reorder,
    /// Single messages arrive very late.
    Delay,
    /// One direction between two nodes is cut.
    OneWay,
    /// One or several nodes are cut off from the others.
    Partition,
    /// A node stops and later handles everything that arrived meanwhile.
    Pause,
    /// A process crashes and restarts without data.
    Crash,
    /// All messages of one node are slow.
    Slow,
    /// Clocks differ within the tolerated skew.
    Skew,
    /// One clock differs by more than the tolerated skew.
    WrongClock,
    /// Clocks run at different speeds.
    Drift,
    /// The outbox holds few sessions and overflows.
    SmallOutbox,
    /// Memory suffices for few sessions only.
    SmallMemory,
    /// A few sessions receive all requests.
    Hot,
    /// Sessions expire within seconds.
    ShortLifetimes,
    /// Some values have the maximum size of a session.
    LargeValues,
    /// Clocks differ by the maximum tolerated skew.
    EdgeClocks,
    /// Bandwidth is limited, so that a large message delays those behind it.
    LowBandwidth,
    /// The network splits into two halves, as equal as possible.
    EvenSplit,
    /// One node is cut off from all others.
    Isolated,
    /// Two nodes cannot reach each other, but both reach all others.
    Partial,
    /// Two halves that are connected by one node only.
    Bridge,
    /// Every node reaches a majority, each a different one.
    Ring,
    /// New nodes start during the run.
    Join,
    /// A node drains, leaves, and comes back later.
    Drain,
    /// A process crashes and restarts repeatedly.
    Flap,
    /// The number of copies changes.
    Resize,
    /// All processes crash and restart.
    TotalLoss,
    /// Views arrive late, out of order, or never.
    LateViews,
    /// There is no leader for a while.
    NoLeader,
    /// Proposals are lost, late, or duplicated.
    LostDecisions,
    /// A running process is removed.
    WrongRemoval,
    /// Most nodes seem lost permanently; the cluster is recovered from the survivors.
    Recover,
    /// The nodes are in two or three zones.
    Zones,
    /// The repair bandwidth is small.
    SmallBudget,
    /// Unreachable members are waited for only briefly.
    ShortReturnWindow,
}

impl FaultKind {
    /// The kinds that are possible with these views.
    #[must_use]
    pub fn possible(views: Views) -> Vec<Self> {
        let all = Self::value_variants().iter().copied();
        all.filter(|kind| views != Views::Fixed || *kind <= Self::LowBandwidth).collect()
    }
}
