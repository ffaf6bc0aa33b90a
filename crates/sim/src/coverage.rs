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
    ThreeLayouts "two transitions overlap",
    RemovedWithLoss "a member is removed although data is lost",
    LossNoticed "a node reports lost slots",
    Fenced "an acknowledgement from a later epoch waits",
    Unsealed "a comparison does not count as catching up",
    NotOwner "a delta is refused because its receiver is not an owner",
    GivenUp "a node deletes copies of slots that it no longer owns",
    SealDuringWrite "a view is adopted during a write",
    JoinerCrashed "a new member crashes before it is synced",
    RotateCrashCreating "a host crashes while a login creates the new session",
    RotateCrashEnding "a host crashes while a login ends the old session",
    GenerationChange "the cluster is recovered",
    SurvivorsTogether "the cluster is recovered with several survivors",
    OtherGeneration "a message from another generation is dropped",
    NonMember "a message from a non-member is dropped",
    Forwarded "a commit is forwarded",
    ForwardRefused "a forwarded commit is refused",
    ForwardRepeated "a forwarded commit is resent",
    ForwardTwice "a forwarded commit arrives twice",
    RunningRemoved "a running process is removed",
    Drained "a node drains completely and leaves",
    Resized "the number of copies changes under load",
    LastAuthoritativeCrashed "a slot loses its last authoritative owner in a crash",
    BudgetSpent "a repair request is deferred because of the bandwidth budget",
    DistantSilent "a distant member does not answer",
}

impl CoveragePoint {
    /// True if it cannot happen with a fixed view of three nodes.
    #[must_use]
    pub const fn needs_agreed_views(self) -> bool {
        matches!(
            self,
            Self::ThreeLayouts
                | Self::RemovedWithLoss
                | Self::LossNoticed
                | Self::Fenced
                | Self::Unsealed
                | Self::NotOwner
                | Self::GivenUp
                | Self::SealDuringWrite
                | Self::GenerationChange
                | Self::SurvivorsTogether
                | Self::OtherGeneration
                | Self::RunningRemoved
                | Self::Drained
                | Self::Resized
                | Self::LastAuthoritativeCrashed
                | Self::BudgetSpent
                | Self::DistantSilent
        )
    }
}

/// The situations that one run has reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Coverage(u64);

impl Coverage {
    pub(crate) fn hit(&mut self, point: CoveragePoint) {
        self.0 |= 1 << point as u64;
    }

    fn note(&mut self, count: u64, point: CoveragePoint) {
        if count > 0 {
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
        self.note(counters.gaps, CoveragePoint::NeedSent);
        self.note(counters.slots_degraded, CoveragePoint::SlotDegraded);
        self.note(counters.slots_recovered, CoveragePoint::SlotRecovered);
        self.note(counters.tombstones_sent_back, CoveragePoint::TombstoneSentBack);
        self.note(counters.dead_on_arrival, CoveragePoint::DeadOnArrival);
        self.note(counters.writes_lost, CoveragePoint::LostWrite);
        self.note(counters.skew_refused, CoveragePoint::SkewRefused);
        self.note(counters.batches_resent, CoveragePoint::BatchResent);
        self.note(counters.rounds_failed, CoveragePoint::RoundFailed);
        self.note(counters.evicted, CoveragePoint::Evicted);
        self.note(counters.expired, CoveragePoint::Expired);
        self.note(counters.losses_accepted, CoveragePoint::LossNoticed);
        self.note(counters.fenced, CoveragePoint::Fenced);
        self.note(counters.unsealed, CoveragePoint::Unsealed);
        self.note(counters.not_owned, CoveragePoint::NotOwner);
        self.note(counters.handed_over, CoveragePoint::GivenUp);
        self.note(counters.forwarded, CoveragePoint::Forwarded);
        self.note(counters.forwards_refused, CoveragePoint::ForwardRefused);
        self.note(counters.forwards_repeated, CoveragePoint::ForwardRepeated);
        self.note(counters.strangers, CoveragePoint::NonMember);
    }
}

const _: () = assert!(CoveragePoint::ALL.len() <= 64);
