//! Counters of events outside of the shards, for metrics and tests. They never decrease.

use std::ops::Deref;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use serde::Serialize;

use crate::cluster::histogram::{Histogram, HistogramSnapshot};

/// Number of counter sets. With more threads than this, several threads share a set.
const SETS: usize = 16;

macro_rules! meters {
    ($($(#[$doc:meta])* $name:ident),+ $(,)?) => {
        /// One set of counters. The alignment keeps two sets out of the same pair of cache lines,
        /// which processors load together.
        #[derive(Debug, Default)]
        #[repr(align(128))]
        pub(crate) struct MeterSet {
            $(pub(crate) $name: Meter,)+
            /// Durations of commits, whatever their result.
            pub(crate) commit_durations: Histogram,
        }

        /// Events in this process outside of the protocol, since its start.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
        #[non_exhaustive]
        pub struct MeterStatus {
            $($(#[$doc])* pub $name: u64,)+
            #[serde(skip)]
            pub(crate) commit_durations: HistogramSnapshot,
        }

        impl Meters {
            /// The sum of all sets.
            pub(crate) fn snapshot(&self) -> MeterStatus {
                let mut sum = MeterStatus::default();
                for set in &self.0 {
                    $(sum.$name += set.$name.value();)+
                    sum.commit_durations.add(&set.commit_durations);
                }
                sum
            }
        }
    };
}

meters! {
    /// Opened sessions that this node could serve from its own copy.
    opens_hit,
    /// Opened sessions that had to be fetched from another node.
    opens_fetched,
    /// Attempts to open a session that does not exist, or has expired.
    opens_unknown,
    /// Attempts to open a session that was ended.
    opens_ended,
    /// Attempts to open a session that failed because a node that may have it did not answer.
    opens_unavailable,
    /// Commits with all acknowledgements that `replication.ack` asks for.
    commits_ok,
    /// Commits that took effect, but with fewer acknowledgements.
    commits_under_replicated,
    /// Commits to a session that had ended meanwhile.
    commits_ended,
    /// Commits refused because they conflict with the writes of others or exceed a limit.
    commits_refused,
    /// Commits refused because memory for sessions is full.
    commits_full,
    /// Commits without effect because no node that can execute them answered.
    commits_unavailable,
    /// Commits that may or may not have taken effect: the executing node did not answer, or the
    /// request was cancelled.
    commits_unknown,
    /// Received frames that this release cannot decode.
    frames_undecodable,
    /// Peers that were disconnected because they violated the protocol.
    violations,
    /// Refused handshakes: the peer has a different configuration or release.
    hellos_refused,
    /// Frames from peers that are not members of the view.
    frames_of_strangers,
    /// Membership messages dropped because too many were waiting. Peers repeat them.
    messages_dropped,
    /// Cluster snapshots that were refused because this node does not trust their sender. One or two
    /// during an election are harmless.
    cluster_snapshots_refused,
    /// Denied requests to change the cluster. A few right after a change of the voters are
    /// harmless. The log names the senders.
    requests_denied,
    /// Messages dropped because the lane was full. The protocol repeats the important ones.
    sends_full,
    /// Messages dropped because there was no connection.
    sends_unlinked,
    /// Messages that exceed the size limit.
    sends_too_large,
    /// Invalid session id cookies: truncated, malformed or from another program.
    ids_refused,
    /// Tokens without a valid signature of this cluster for their session.
    tokens_refused,
    /// Requests with edits after the response that were never saved.
    edits_unsaved,
}

/// The counters of this process. Each thread gets its own set, because every request counts
/// something, and threads that write to the same cache line slow each other down.
#[derive(Debug, Default)]
pub(crate) struct Meters([MeterSet; SETS]);

impl Deref for Meters {
    type Target = MeterSet;

    /// The set of the current thread.
    fn deref(&self) -> &MeterSet {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local! {
            static SET: usize = THREADS.fetch_add(1, Ordering::Relaxed) % SETS;
        }
        &self.0[SET.with(|set| *set)]
    }
}

/// A counter.
#[derive(Debug, Default)]
pub(crate) struct Meter(AtomicU64);

impl Meter {
    pub(crate) fn count(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counts_of_all_threads_add_up() {
        let meters = Meters::default();
        std::thread::scope(|scope| {
            for _ in 0..2 * SETS {
                scope.spawn(|| meters.violations.count());
            }
        });
        assert_eq!(meters.snapshot().violations, 2 * SETS as u64);
        let used = meters.0.iter().filter(|set| set.violations.value() > 0).count();
        assert!(used > 1, "the threads share one set");
    }
}
