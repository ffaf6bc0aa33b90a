//! Switches that turn off one rule each, to prove that the simulator notices.
//!
//! Without the feature `mutants`, [`Rules`] has no size and every check is resolved at compile
//! time.

/// A rule that can be switched off, to measure the mutation score.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(not(feature = "mutants"), allow(dead_code))]
#[allow(unreachable_pub)]
pub enum Rule {
    /// R3: a delta is merged only onto the version that it builds on.
    BaseCheck,
    /// K1: a token is a version vector. Off: only its highest stamp.
    VectorToken,
    /// T2: a session past its hard deadline is not accepted.
    DeadOnArrival,
    /// T3: a tombstone is kept until its deadline. Off: for five seconds.
    TombstoneKept,
    /// T4: digests include tombstones.
    TombstonesInDigests,
    /// T5: a peer that sends a live copy of an ended session gets the tombstone.
    TombstoneSentBack,
    /// H4: writes with a stamp in the future are refused.
    SkewNack,
    /// U: a fragment does not create an unknown session.
    UnknownSession,
    /// I-ACK: acknowledgements count once per node.
    DistinctAcks,
    /// B1: a session stays dirty until it is acknowledged.
    DirtyUntilAck,
    /// D4: a write to an ended session is refused.
    GoneAfterEnd,
    /// D2: a session that has ended cannot be replaced by a login.
    RotatedWhileAlive,
    /// B1: an acknowledgement names its batch. Off: it confirms all earlier batches too.
    AckNamesBatch,
    /// A1: the first addition does not set `since`.
    FirstAddition,
    /// A3: an edit carries the version that its request has seen.
    EditsCarryContext,
    /// A6: a removal also removes the registers in the overflow.
    OverflowRemoval,
    /// K2: every owner is asked before writes named by a token are reported as lost.
    AskAll,
    /// E3: digests cover the last access.
    DigestLastAccess,
    /// E4: writes to a copy that was forgotten and came back use a new edition.
    Editions,
    /// R1: sessions that differ are requested at once. Off: not while their slot is being written.
    NeedAtOnce,
    /// V2: an acknowledgement from a later epoch counts once this node adopts that epoch.
    AckAfterAdopting,
    /// V3: only acknowledgements from owners count.
    OwnersOnly,
    /// V5: a level must be reached in each layout in force. Off: only in the newest.
    EachLayout,
    /// V5: the same for the level `one`.
    OneEachLayout,
    /// V6: only what a source listed after it adopted the layout counts for catching up.
    Seal,
    /// V7: a new owner compares with every earlier owner. Off: with one of them.
    SyncFromAll,
    /// V8: the last authoritative owner of a slot is not removed silently.
    LossGate,
    /// K3: lost writes are reported.
    HonestLoss,
    /// N1: only authoritative owners may say that a session does not exist.
    OnlyAuthoritativeDeny,
    /// V9: a slot is dropped only after its new owners have caught up.
    DropAfterFinish,
    /// V9: and only after they have every write that was stamped here.
    DropWhenClean,
    /// V11: a removed process returns with its data.
    ReturnWithData,
    /// V13: a session that a removed process may hold is not reported as missing.
    AbsentAwaited,
    /// V13: nor is a session that a process may hold that has just joined.
    NewcomersAsked,
    /// E1: idle sessions leave no tombstone.
    IdleNotEnded,
    /// F1: edits are sent to only one process.
    OneExecutor,
    /// N2: edits are sent only to an owner that is known to answer.
    ProbeBeforeForwarding,
    /// F1: repeated edits are recognised.
    EditsOnce,
    /// B4: repair traffic is limited.
    RepairBudget,
    /// E1: a write counts as an access.
    WriteTouches,
    /// M1: the other owners are told of an eviction. Off: they learn it from repair.
    EvictionReplicated,
    /// M1: a peer that reports free memory again is believed.
    PressureCleared,
    /// M1: the least recently used session is evicted first. Off: the slots are in reverse order.
    LeastRecentFirst,
    /// M1: an owner evicts from all its slots. Off: only where it is the first owner.
    EvictsFromAllSlots,
    /// R1: when a peer is suspected, the other owners compare with each other.
    CompareOnSuspicion,
    /// B1: an acknowledgement resets the resend delay.
    ResendDelayResets,
    /// D8: a session that arrives after its user was signed out everywhere ends.
    LateArrivalsEnd,
    /// D9: after a partition, a user keeps no more sessions than allowed.
    SurplusEnds,
    /// D9: if new sessions are refused, one owner counts them.
    OneOwnerCounts,
    /// D10: a refresh token and the sessions that it started end together.
    RefreshTokenEnds,
    /// D11: events are reported again if the owner that reported them fails.
    EventsReportedAgain,
    /// D12: the secret of a refresh token can be exchanged once.
    OneSuccessor,
    /// V15: an executor recognises forwarded edits after their sender has joined again.
    ForwardsRemembered,
    /// V16: a session that another cluster may hold is not reported as missing.
    OtherClusterAwaited,
    /// V17: the leader drops absent entries.
    AbsentExpires,
    /// D13: a logout with a token leaves a tombstone even if no node knows the session.
    LogoutOfUnknown,
    /// D13: so does one without a token, while a node that may hold the session cannot be asked.
    LogoutWithoutToken,
    /// G1: of the nodes that reach each other, one founds a cluster.
    LowestFounds,
    /// G2: a cluster without a leader that can act is recovered.
    StuckRecovers,
    /// G3: a generation has a random part.
    RandomGeneration,
    /// G4: a node does not follow a smaller cluster.
    LargerStays,
    /// G5: the leader of the larger cluster begins a higher generation.
    LargerSupersedes,
    /// G6: a process does not take up an incarnation again.
    IncarnationGivenUp,
    /// G10: the first member waits for a second one.
    FirstMemberWaits,
    /// J2: an end is confirmed only when it is on the disk.
    EndsSyncedFirst,
    /// J3: a view is on the disk before it is adopted.
    ViewsSyncedFirst,
    /// J4: a starting node brings only the ends of its log.
    SetAsideAtStart,
    /// J4: an old log counts as missing.
    LogsExpire,
    /// J5: a restore also needs the processes that other members know.
    ListsMerged,
    /// J6: sessions are restored only if no process that may have run longer is missing.
    AllLogs,
    /// J7: a session that may be in a log is unavailable, not absent.
    LogsAwaited,
    /// J7: its logout leaves a tombstone, also without a token.
    LogoutOfUnrestored,
    /// J9: a log whose logouts are on other disks is not needed.
    SpareLog,
    /// J10: the sessions of a later stop are restored first.
    LaterStopsFirst,
    /// J8: what a node has taken over is on its disk before the former owners drop it.
    HandoverSyncedFirst,
    /// T6: the tombstone of a session with an expiry is kept beyond that time.
    TombstoneOutlastsExpiry,
    /// D14: the first owner creates sole sessions.
    FirstOwnerCreatesSole,
    /// N4: an owner that may have lost a slot confirms a list with the next owner.
    ListConfirmed,
    /// C1: a commit is answered as soon as the last owner that can answer has.
    LastAckAnswers,
}

#[cfg(feature = "mutants")]
mod switched {
    use super::Rule;

    impl Rule {
        /// Rules whose absence storms notice within 2,000 seeds, in the order of their declaration.
        /// Tests of this crate cover the others.
        pub const ALL: [Self; 76] = [
            Self::BaseCheck,
            Self::VectorToken,
            Self::DeadOnArrival,
            Self::TombstoneKept,
            Self::TombstonesInDigests,
            Self::TombstoneSentBack,
            Self::SkewNack,
            Self::UnknownSession,
            Self::DistinctAcks,
            Self::DirtyUntilAck,
            Self::GoneAfterEnd,
            Self::RotatedWhileAlive,
            Self::AckNamesBatch,
            Self::FirstAddition,
            Self::EditsCarryContext,
            Self::OverflowRemoval,
            Self::AskAll,
            Self::DigestLastAccess,
            Self::NeedAtOnce,
            Self::AckAfterAdopting,
            Self::OwnersOnly,
            Self::EachLayout,
            Self::OneEachLayout,
            Self::Seal,
            Self::SyncFromAll,
            Self::LossGate,
            Self::HonestLoss,
            Self::OnlyAuthoritativeDeny,
            Self::DropAfterFinish,
            Self::DropWhenClean,
            Self::ReturnWithData,
            Self::AbsentAwaited,
            Self::NewcomersAsked,
            Self::OneExecutor,
            Self::EditsOnce,
            Self::RepairBudget,
            Self::WriteTouches,
            Self::EvictionReplicated,
            Self::PressureCleared,
            Self::LeastRecentFirst,
            Self::EvictsFromAllSlots,
            Self::CompareOnSuspicion,
            Self::ResendDelayResets,
            Self::LateArrivalsEnd,
            Self::SurplusEnds,
            Self::OneOwnerCounts,
            Self::RefreshTokenEnds,
            Self::EventsReportedAgain,
            Self::OneSuccessor,
            Self::ForwardsRemembered,
            Self::OtherClusterAwaited,
            Self::AbsentExpires,
            Self::LogoutOfUnknown,
            Self::LogoutWithoutToken,
            Self::LowestFounds,
            Self::StuckRecovers,
            Self::RandomGeneration,
            Self::LargerStays,
            Self::LargerSupersedes,
            Self::IncarnationGivenUp,
            Self::FirstMemberWaits,
            Self::EndsSyncedFirst,
            Self::ViewsSyncedFirst,
            Self::SetAsideAtStart,
            Self::LogsExpire,
            Self::ListsMerged,
            Self::AllLogs,
            Self::LogsAwaited,
            Self::LogoutOfUnrestored,
            Self::SpareLog,
            Self::LaterStopsFirst,
            Self::HandoverSyncedFirst,
            Self::TombstoneOutlastsExpiry,
            Self::FirstOwnerCreatesSole,
            Self::ListConfirmed,
            Self::LastAckAnswers,
        ];

        /// The rules of merges, logs and named keys, which the storms of the protocol do not reach.
        pub const OF_WHOLE_REPLICAS: [Self; 26] = [
            Self::OtherClusterAwaited,
            Self::AbsentExpires,
            Self::LogoutOfUnknown,
            Self::LogoutWithoutToken,
            Self::LowestFounds,
            Self::StuckRecovers,
            Self::RandomGeneration,
            Self::LargerStays,
            Self::LargerSupersedes,
            Self::IncarnationGivenUp,
            Self::FirstMemberWaits,
            Self::EndsSyncedFirst,
            Self::ViewsSyncedFirst,
            Self::SetAsideAtStart,
            Self::LogsExpire,
            Self::ListsMerged,
            Self::AllLogs,
            Self::LogsAwaited,
            Self::LogoutOfUnrestored,
            Self::SpareLog,
            Self::LaterStopsFirst,
            Self::HandoverSyncedFirst,
            Self::TombstoneOutlastsExpiry,
            Self::FirstOwnerCreatesSole,
            Self::ListConfirmed,
            Self::LastAckAnswers,
        ];
    }

    /// The rule that is switched off, if any.
    #[derive(Clone, Copy, Debug, Hash)]
    pub struct Rules(Option<Rule>);

    static OFF_BY_DEFAULT: std::sync::OnceLock<Rule> = std::sync::OnceLock::new();

    impl Default for Rules {
        fn default() -> Self {
            Self(OFF_BY_DEFAULT.get().copied())
        }
    }

    impl Rules {
        /// Switches a rule off for the whole replicas of this process, which take no rules.
        ///
        /// # Panics
        /// At the second call.
        pub fn switch_off_by_default(rule: Rule) {
            OFF_BY_DEFAULT.set(rule).expect("a mutant lacks one rule");
        }

        /// All rules but `rule`.
        #[must_use]
        pub const fn without(rule: Rule) -> Self {
            Self(Some(rule))
        }

        /// True if the rule is switched off.
        #[must_use]
        pub fn off(self, rule: Rule) -> bool {
            self.0 == Some(rule)
        }
    }
}

#[cfg(not(feature = "mutants"))]
mod switched {
    use super::Rule;

    /// All rules are active.
    #[derive(Clone, Copy, Debug, Default, Hash)]
    pub struct Rules(());

    impl Rules {
        /// True if the rule is switched off.
        #[must_use]
        pub const fn off(self, _rule: Rule) -> bool {
            false
        }
    }
}

pub use switched::Rules;
