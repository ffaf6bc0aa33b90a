//! Counters for metrics and for the coverage of the simulator.

/// Defines the struct and its list of names together, so that the status reports every counter.
macro_rules! counters {
    ($($(#[$doc:meta])* pub $name:ident: u64,)+) => {
        /// Counters of one shard since its process last joined. Until the next join they never
        /// decrease.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Counters {
            $($(#[$doc])* pub $name: u64,)+
        }

        impl Counters {
            /// The name and value of each counter.
            pub fn named(&self) -> impl Iterator<Item = (&'static str, u64)> {
                [$((stringify!($name), self.$name)),+].into_iter()
            }
        }
    };
}

counters! {
    /// Batches of deltas sent.
    pub batches_sent: u64,
    /// Deltas sent in them.
    pub deltas_sent: u64,
    /// Deltas that changed something here, including local ones.
    pub deltas_applied: u64,
    /// Batches sent again for lack of an acknowledgement.
    pub batches_resent: u64,
    /// Deltas refused because this copy lacks the version that they build on (rule R3).
    pub gaps: u64,
    /// Tombstones sent to peers that sent a live copy (rule T5).
    pub tombstones_sent_back: u64,
    /// Deltas dropped because their session is past its hard deadline (rule T2).
    pub dead_on_arrival: u64,
    /// Deltas refused because their stamp is in the future (rule H4).
    pub skew_refused: u64,
    /// Slots that replaced dirty sessions in an outbox (rule L1).
    pub slots_degraded: u64,
    /// Slots in an outbox that a comparison cleared.
    pub slots_recovered: u64,
    /// Reads that had to ask other owners.
    pub fetches: u64,
    /// Fetches repeated for lack of an answer (rule B6).
    pub fetches_repeated: u64,
    /// Requests that failed because an owner did not answer.
    pub unavailable: u64,
    /// Writes named by a token that no owner has any more (rule K3).
    pub writes_lost: u64,
    /// Commits forwarded to another owner.
    pub forwarded: u64,
    /// Forwarded commits sent again to the same owner.
    pub forwards_repeated: u64,
    /// Forwarded commits that the owner refused to execute.
    pub forwards_refused: u64,
    /// Empty requests sent to learn whether a late request was dropped (rule B7).
    pub barriers: u64,
    /// Comparisons started.
    pub rounds: u64,
    /// Comparisons that stalled.
    pub rounds_failed: u64,
    /// Sessions received by repair.
    pub repaired: u64,
    /// Idle sessions that expired here.
    pub expired: u64,
    /// Sessions that this node evicted.
    pub evicted: u64,
    /// Of those: sessions of signed-in users, refresh tokens and records of keys.
    pub evicted_signed_in: u64,
    /// Sessions that ended here, for any reason.
    pub ended: u64,
    /// Sessions created here.
    pub created: u64,
    /// Protocol violations by peers.
    pub violations: u64,
    /// Messages dropped because the queue was full.
    pub answers_dropped: u64,
    /// Messages from processes that are not members, or from another generation.
    pub strangers: u64,
    /// Views adopted.
    pub views: u64,
    /// Deltas refused because this node does not own their slot (rule V2).
    pub not_owned: u64,
    /// Acknowledgements from a later epoch, kept until this node adopts it (rule V2).
    pub fenced: u64,
    /// Comparisons that do not count for catching up, because the source had not adopted the layout
    /// when it sent its lists (rule V6).
    pub unsealed: u64,
    /// Sessions and tombstones dropped after other nodes took over their slots (rule V9).
    pub handed_over: u64,
    /// Slots that lost all authoritative owners (rule V8).
    pub losses_accepted: u64,
    /// Bytes of sessions sent in answers to repair requests.
    pub repair_bytes: u64,
}

/// Counters do not influence behaviour: for state space exploration, states that differ only in
/// counters are equal.
impl std::hash::Hash for Counters {
    fn hash<H: std::hash::Hasher>(&self, _: &mut H) {}
}
