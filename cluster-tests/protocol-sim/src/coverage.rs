//! Situations that a run has reached. Over many runs every one must occur, or the storms prove less
//! than they seem to.

use protocol::Counters;

macro_rules! points {
    ($($point:ident $text:literal,)*) => {
        /// A rare situation.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum CoveragePoint {
            $(#[doc = $text] $point,)*
        }

        impl CoveragePoint {
            /// All points.
            pub const ALL: &'static [Self] = &[$(Self::$point,)*];

            /// A description.
            #[must_use]
            pub const fn text(self) -> &'static str {
                match self { $(Self::$point => $text,)* }
            }
        }
    };
}

points! {
    NeedSent "a delta is refused because of a gap",
    SlotDegraded "the outbox tracks a slot instead of single sessions",
    SlotRecovered "a comparison clears a dirty slot",
    TombstoneSentBack "a tombstone is sent back for a living copy",
    DeadOnArrival "a delta for an expired session is dropped",
    LostWrite "a token names a lost write",
    SkewRefused "a delta from the future is refused",
    BatchResent "a batch is resent",
    RoundFailed "a comparison is aborted",
    Evicted "a session is evicted",
    Expired "an idle session expires",
    Retired "a deleted copy comes back to its former holder",
    JoinerCrashed "a new member crashes before it is synced",
    RotateCrashCreating "a host crashes while a login creates the new session",
    RotateCrashEnding "a host crashes while a login ends the old session",
    NonMember "a message from a non-member is dropped",
    Forwarded "a commit is forwarded",
    ForwardRefused "a forwarded commit is refused",
    ForwardRepeated "a forwarded commit is resent",
    ForwardTwice "a forwarded commit arrives twice",
    OverflowReplaced "a register in the overflow is replaced or removed",
    MessageLost "a message is lost on a link that is not cut",
    MessageCut "a message is lost in a partition",
    MessageDuplicated "a message arrives twice",
    MessageOvertakes "a message arrives before an earlier one",
    MessageSlow "a message travels for 20 ms or more",
    MessageQueued "a message waits for bandwidth",
    Paused "an event waits for a paused host",
    Crashed "a process crashes",
    ClockOff "a clock differs from the true time",
    ClockAtEdge "a clock is off by the most that is tolerated",
    ClockWrong "a clock is off by more than is tolerated",
    HotBrowser "one browser makes a tenth of all requests",
    LargeSession "a session of a quarter of the maximum size is opened",
    // The remaining points need agreed views.
    ThreeLayouts "two transitions overlap",
    RemovedWithLoss "a member is removed although data is lost",
    LossNoticed "a node reports lost slots",
    Fenced "an acknowledgement from a later epoch waits",
    Unsealed "a comparison does not count as catching up",
    NotOwner "a delta is refused because its receiver is not an owner",
    GivenUp "a node deletes copies of slots that it no longer owns",
    SealDuringWrite "a view is adopted during a write",
    GenerationChange "the cluster is recovered",
    SurvivorsTogether "the cluster is recovered with several survivors",
    OtherGeneration "a message from another generation is dropped",
    RunningRemoved "a running process is removed",
    Drained "a node drains completely and leaves",
    Resized "the number of copies changes under load",
    LastAuthoritativeCrashed "a slot loses its last authoritative owner in a crash",
    BudgetSpent "a repair request is deferred because of the bandwidth budget",
    DistantSilent "a distant member does not answer",
    CrashedAgain "a process crashes on a host that has restarted",
    LateJoin "a host starts its first process in the middle of the storm",
    ViewSlow "a view travels for 100 ms or more",
    Leaderless "a proposal finds no leader",
    ProposalLost "a proposal is lost",
    SeveralZones "a view has members in several zones",
    PresumedDead "a node stops waiting for a silent member during the storm",
}

impl CoveragePoint {
    /// True if it cannot happen with a fixed view of three nodes.
    #[must_use]
    pub fn needs_agreed_views(self) -> bool {
        self >= Self::ThreeLayouts
    }
}

/// The situations that one run has reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Coverage(u64);

impl Coverage {
    pub(crate) fn hit(&mut self, point: CoveragePoint) {
        self.0 |= 1 << point as u64;
    }

    pub(crate) fn hit_if(&mut self, occurs: bool, point: CoveragePoint) {
        if occurs {
            self.hit(point);
        }
    }

    /// True if the run has reached this situation.
    #[must_use]
    pub const fn has(self, point: CoveragePoint) -> bool {
        self.0 & (1 << point as u64) != 0
    }

    /// Adds the counters of a process.
    pub(crate) fn add_counters(&mut self, counters: &Counters) {
        self.hit_if(counters.gaps > 0, CoveragePoint::NeedSent);
        self.hit_if(counters.slots_degraded > 0, CoveragePoint::SlotDegraded);
        self.hit_if(counters.slots_recovered > 0, CoveragePoint::SlotRecovered);
        self.hit_if(counters.tombstones_sent_back > 0, CoveragePoint::TombstoneSentBack);
        self.hit_if(counters.dead_on_arrival > 0, CoveragePoint::DeadOnArrival);
        self.hit_if(counters.writes_lost > 0, CoveragePoint::LostWrite);
        self.hit_if(counters.skew_refused > 0, CoveragePoint::SkewRefused);
        self.hit_if(counters.batches_resent > 0, CoveragePoint::BatchResent);
        self.hit_if(counters.rounds_failed > 0, CoveragePoint::RoundFailed);
        self.hit_if(counters.evicted > 0, CoveragePoint::Evicted);
        self.hit_if(counters.expired > 0, CoveragePoint::Expired);
        self.hit_if(counters.losses_accepted > 0, CoveragePoint::LossNoticed);
        self.hit_if(counters.fenced > 0, CoveragePoint::Fenced);
        self.hit_if(counters.unsealed > 0, CoveragePoint::Unsealed);
        self.hit_if(counters.not_owned > 0, CoveragePoint::NotOwner);
        self.hit_if(counters.handed_over > 0, CoveragePoint::GivenUp);
        self.hit_if(counters.forwarded > 0, CoveragePoint::Forwarded);
        self.hit_if(counters.forwards_refused > 0, CoveragePoint::ForwardRefused);
        self.hit_if(counters.forwards_repeated > 0, CoveragePoint::ForwardRepeated);
        self.hit_if(counters.strangers > 0, CoveragePoint::NonMember);
    }
}

const _: () = assert!(CoveragePoint::ALL.len() <= 64);
