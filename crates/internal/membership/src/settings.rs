//! Intervals and limits of a voter. Tests shorten the defaults.

use session::Slot;

/// Settings of a voter, the same for all voters of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftSettings {
    /// Interval of a voter's retries, in milliseconds. The leader sends a heartbeat every
    /// one and a half intervals, which is also openraft's timeout for each append request. With a
    /// slower network, no entry can be committed.
    pub heartbeat_ms: u64,
    /// Minimum election timeout, in milliseconds.
    pub election_ms_min: u64,
    /// Maximum election timeout, in milliseconds. A leader without a quorum for so long takes no
    /// proposals and falls silent. After twice as long, it no longer says that it leads.
    pub election_ms_max: u64,
    /// Timeout for sending a snapshot, in milliseconds.
    pub snapshot_ms: u64,
    /// Number of entries after which a snapshot is taken and the log truncated.
    pub snapshot_entries: u64,
    /// Entries kept before a snapshot, for followers that lag slightly.
    pub kept_entries: u64,
    /// Number of slots; tests use fewer.
    pub slots: u16,
}

impl Default for RaftSettings {
    fn default() -> Self {
        Self {
            heartbeat_ms: 250,
            // A follower waits for `election_ms_max` plus its own timeout. The next leader removes
            // a crashed one 2 s after it took over (rule D5), so longer timeouts would exceed 6 s
            // in total.
            election_ms_min: 500,
            election_ms_max: 1_000,
            snapshot_ms: 10_000,
            snapshot_entries: 1_000,
            kept_entries: 200,
            slots: Slot::COUNT,
        }
    }
}
