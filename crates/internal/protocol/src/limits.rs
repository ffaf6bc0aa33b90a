//! Limits of the protocol, each with its unit and its reason.

use session::{RECORD_BYTES_MAX, SESSION_BYTES_MAX, SKEW_MS_MAX};

/// Size of one frame in bytes. It fits sixteen sessions of maximum size. A longer frame is refused
/// before anything is allocated.
pub const FRAME_BYTES_MAX: usize = 4 * 1024 * 1024;

/// A longer message between shards travels in parts of this many bytes (rule W4). Every node accepts
/// such a frame, whatever its `limits.frame_bytes_max`.
pub const PART_BYTES_MAX: usize = 384 * 1024;

/// Size of a message in parts, and of a session in a log, in bytes. Concurrent writes to one session
/// add up beyond its limit; this is enough for the largest write on each of a hundred nodes.
pub const LONG_MESSAGE_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Bytes of deltas in one batch, unless a single delta is larger. Large enough to amortise the cost
/// of a frame, small enough to delay an urgent delta by less than a millisecond.
pub const BATCH_BYTES_MAX: usize = 64 * 1024;

/// Bytes of a batch in compact form; a longer one is encoded with bincode. It fits a full batch of
/// small deltas, and takes less memory when it is decoded than the largest frame does.
pub const COMPACT_BYTES_MAX: usize = 2 * BATCH_BYTES_MAX;

/// Deltas in one batch.
pub const BATCH_DELTAS_MAX: usize = 256;

/// Unacknowledged batches per peer and shard. Together with the size of a batch, this limits the
/// memory that a slow peer occupies on this node.
pub const BATCHES_IN_FLIGHT_MAX: usize = 4;

/// Resent batches whose late acknowledgements are still recognised.
pub const BATCHES_REMEMBERED_MAX: usize = 16;

/// Milliseconds after which the sessions of an unacknowledged batch are sent again, unless the
/// batch is still in transit (rule B7).
pub const RETRANSMIT_MS_MIN: u64 = 1_000;

/// The retransmission interval doubles up to this many milliseconds, so that a slow peer is not
/// flooded with copies.
pub const RETRANSMIT_MS_MAX: u64 = 8_000;

/// Milliseconds until a session that a peer refused as coming from the future is sent again (rule
/// H4).
pub const SKEW_RETRY_MS: u64 = SKEW_MS_MAX;

/// Dirty sessions per peer and process beyond which the outbox stores slots instead (rule L1). Each
/// takes about 100 bytes.
pub const OUTBOX_SESSIONS_MAX: usize = 100_000;

/// A touch waits for other touches for at most this many milliseconds (rule E5). It has at least 5 s
/// to arrive before a copy looks idle.
pub const TOUCH_WAIT_MS_MAX: u64 = 500;

/// Touches of one shard that wait or are on their way, about 1 MB. Further touches leave at once, as
/// writes do. It is enough for 10,000 touches per second and process among 50 owners.
pub const TOUCHES_MAX: usize = 16_384;

/// Once a peer has been unreachable for this many milliseconds, slots replace its dirty sessions.
pub const UNREACHABLE_MS: u64 = 30_000;

/// A write with a token stops waiting for an owner that sends nothing for this many milliseconds
/// after it was sent a batch, plus [`STALLED_ROUND_TRIPS`]. Longer than the usual pauses of a busy
/// host, and short enough that a crash is barely noticed before the owner is suspected.
pub const STALLED_MS: u64 = 250;

/// Measured round trips that are added to [`STALLED_MS`]: one for the answer, one for a lost packet.
pub const STALLED_ROUND_TRIPS: u64 = 2;

/// A peer is suspected after this many milliseconds of silence: four heartbeats.
pub const SUSPECT_MS: u64 = 2_000;

/// A process exchanges regular heartbeats with this many members on each side of it on the ring;
/// among 17 members or fewer, with all. Even if most of these neighbours crash together with the
/// member that they watch, two are left to report it (rule D5). 32 small frames per second are
/// cheap.
pub const NEIGHBOURS_PER_SIDE: usize = 8;

/// Interval of heartbeats, in milliseconds.
pub const HEARTBEAT_MS: u64 = 500;

/// A process without a tick for more than this many milliseconds has paused. Even an idle process
/// has a tick for each heartbeat, and its peers miss it only once two of those are lost.
pub const PAUSE_MS: u64 = 3 * HEARTBEAT_MS - 2 * TICK_MS;

/// A guarded write waits this many milliseconds beyond the timeout for acknowledgements for an owner
/// that is still heard (rule C1). After a short cut, QUIC repeats a lost packet within that time.
pub const HEARD_OWNER_WAIT_MS: u64 = 2 * HEARTBEAT_MS;

/// A write that needs a second node waits this many milliseconds longer still (rule C3). By then, a
/// node that is cut off has usually withdrawn.
pub const WITNESS_WAIT_MS: u64 = 2 * HEARTBEAT_MS;

/// How long an owner keeps an event that another one should have reported, in milliseconds. A
/// failure is noticed within 2 s, or 16 s under bad conditions.
pub const EVENTS_HELD_MS: u64 = 20_000;

/// Events that one shard keeps in case another owner fails, about 1 MB. It is enough for 400 events
/// per second and shard.
pub const EVENTS_HELD_MAX: usize = 8_192;

/// Interval at which the driver calls `handle_tick` unless the process idles, in milliseconds.
pub const TICK_MS: u64 = 50;

/// Interval between two comparisons with a peer, in milliseconds, plus or minus 20 %.
pub const REPAIR_INTERVAL_MS: u64 = 10_000;

/// A comparison fails after this many milliseconds without progress, unless a request or an answer
/// is still in transit.
pub const ROUND_STALL_MS: u64 = 5_000;

/// An unanswered request of a comparison is overdue after this many milliseconds. Short enough that
/// a comparison survives several losses of one request.
pub const ROUND_REPEAT_MS: u64 = 1_000;

/// Keys in one page of a slot's list: 24 KiB.
pub const LIST_KEYS_MAX: usize = 1_024;

/// Slot lists that one comparison may request at once: enough that bandwidth limits the transfer
/// from a distant peer, not latency.
pub const LISTS_IN_FLIGHT_MAX: usize = 64;

/// Sessions in one repair request.
pub const NEED_KEYS_MAX: usize = 128;

/// Bytes of deltas in one answer to a repair request, unless a single delta is larger.
pub const SUPPLY_BYTES_MAX: usize = BATCH_BYTES_MAX;

/// Unanswered repair requests per peer and shard.
pub const NEEDS_IN_FLIGHT_MAX: usize = 2;

/// Default limit for answers to repair requests, in bytes per second and process (rule B4): half of
/// a gigabit line.
pub const REPAIR_BYTES_PER_SECOND: u64 = 64 * 1024 * 1024;

/// Reads per shard that wait for copies from other owners.
pub const PENDING_READS_MAX: usize = 4_096;

/// Pending reads on behalf of peers. The other half is reserved for requests of this process,
/// however many members misbehave.
pub const PENDING_READS_FOR_PEERS_MAX: usize = PENDING_READS_MAX / 2;

/// Pending reads on behalf of one peer, so that a member that requests unknown sessions leaves room
/// for the others.
pub const PENDING_READS_PER_PEER_MAX: usize = PENDING_READS_FOR_PEERS_MAX / 4;

/// After this many milliseconds, a read also asks the owners that it did not ask at first (rule
/// K2). If answers usually take longer, it waits twice their usual time: on a slow line, a second
/// answer delays the first.
pub const HEDGE_AFTER_MS_MIN: u64 = 20;

/// How long a request waits for a disconnected node whose answer it needs, before it reports the
/// session as unavailable, in milliseconds; never beyond its deadline. Reconnecting takes less.
/// After a partition heals, nodes do not all reconnect at the same moment. Once links and view have
/// not changed for this time, no request waits.
pub const RECONNECT_GRACE_MS: u64 = 1_000;

/// An unanswered fetch is overdue after this many milliseconds. Connections are reliable, so only
/// messages that a full queue dropped are lost; and a large session takes a while on a slow line.
pub const FETCH_RETRY_MS: u64 = 1_000;

/// Commits that wait for acknowledgements, per shard.
pub const PENDING_COMMITS_MAX: usize = 16_384;

/// Forwarded commits that one shard remembers in each direction.
pub const FORWARDED_COMMITS_MAX: usize = 16_384;

/// Forwarded commits that one shard remembers for one peer: a quarter of all, so that a peer that
/// floods this node uses up only its own share.
pub const FORWARDED_COMMITS_PER_PEER_MAX: usize = FORWARDED_COMMITS_MAX / 4;

/// Edits are forwarded at once to an owner that sent a message within this many milliseconds. Other
/// owners are probed first, because the outcome of edits sent to a crashed node is unknown.
pub const FORWARD_WITHOUT_PROBE_MS: u64 = 50;

/// The retry interval doubles up to this many milliseconds (rule B6).
pub const RETRY_MS_MAX: u64 = 5_000;

/// Requests that earn one retry (rule B6): retries add at most a tenth to the load.
pub const REQUESTS_PER_RETRY: u64 = 10;

/// Retries per second that are allowed without any request, so that a single request on a bad line
/// is still retried.
pub const RETRIES_PER_SECOND: u64 = 10;

/// Retries that can be saved up.
pub const RETRIES_SAVED_MAX: u64 = 100;

/// From this round trip on, in milliseconds, backups acknowledge forwarded edits straight to the node
/// that forwarded them (rule F3). That saves half a round trip, and costs two messages for each
/// backup. Busy nodes of one data centre measure a few milliseconds, and lack the processor time.
pub const DIRECT_ACK_ROUND_TRIP_MS_MIN: u64 = 10;

/// Forwarded edits without an answer are overdue after this many milliseconds. Their executor
/// recognises a repetition by its number (rule F1).
pub const FORWARD_RETRY_MS: u64 = 300;

/// An executor stops waiting for owners [`FORWARD_RETRY_MS`] before the deadline of the sender, by a
/// clock that may be 100 ms ahead. With at most this many milliseconds left, that may have caused its
/// answer (rule C1).
pub const EARLY_ANSWER_MS: u64 = FORWARD_RETRY_MS + 100;

/// An unanswered barrier is followed by another after this many milliseconds, with backoff (rule
/// B7). Forwarded edits are the most urgent requests that wait for one.
pub const BARRIER_RETRY_MS: u64 = FORWARD_RETRY_MS;

/// An owner holds forwarded edits for at most this many milliseconds while it waits for a newer
/// copy. If it loses their sender meanwhile, the sender cannot know their outcome.
pub const FORWARD_HOLD_MS: u64 = 1_000;

/// The deadline of forwarded edits is at most this many milliseconds ahead.
pub const REQUEST_MS_MAX: u64 = 60_000;

/// Edits in one commit. A session has at most 320 names, and each may be written several times.
pub const EDITS_MAX: usize = 4_096;

/// Longest label in the list of a user's sessions, in bytes; longer ones are left out. With 1,000
/// sessions, the list fits into a frame.
pub const LABEL_BYTES_MAX: usize = 1_024;

/// Sessions in the list of a user, the latest first. Only shared accounts have more.
pub const USER_SESSIONS_LISTED_MAX: usize = 1_000;

/// A page of a range is full at this many bytes of sessions. The last one may exceed it.
pub const RANGE_PAGE_BYTES_MAX: usize = BATCH_BYTES_MAX;

/// Sessions in one page of a range.
pub const RANGE_PAGE_SESSIONS_MAX: usize = BATCH_DELTAS_MAX;

/// How long a user may have more sessions than allowed, beyond the time that a commit waits for
/// acknowledgements, in milliseconds. The end of a replaced session may arrive that much later.
pub const USER_LIMIT_GRACE_MS: u64 = 5_000;

/// Two sign-ins of one user from a browser without a session within this time are a double click, in
/// milliseconds. Nobody types a password on a second device that fast.
pub const DOUBLE_CLICK_MS: u64 = 3_000;

/// Sign-ins that share a device: a few clicks, or retries after lost responses. Otherwise one id
/// could be replayed for any number of sessions that no list shows and no limit counts.
pub const DEVICE_LOGINS_MAX: usize = 4;

/// The shortest life of the tombstone of a device that is ended by its key, in milliseconds. A
/// session of it that the writer lacks arrives much sooner.
pub const EMPTY_DEVICE_KEPT_MS: u64 = 30 * 60_000;

/// Sessions and tombstones that the sweep examines in one tick.
pub const SWEEP_PER_TICK_MAX: usize = 512;

/// Percentage of the memory limit above which anonymous sessions are evicted (rule M1).
pub const EVICT_ABOVE_PERCENT: usize = 90;

/// Percentage of the memory limit above which the rest is reserved for users who sign in
/// (rule M1). A sign-in ends the session that it replaces, so 5 % is enough.
pub const RESERVED_ABOVE_PERCENT: usize = 95;

/// Requests for locks that a shard keeps as an owner. A node has about one for each key whose command
/// is running, and each takes about 150 bytes.
pub const LOCK_ENTRIES_MAX: usize = 16_384;

/// A request for a lock, and its answer, are repeated after this many milliseconds. Only a full queue
/// or a new link drops them.
pub const LOCK_REPEAT_MS: u64 = 500;

/// An owner remembers the end of a lock for this many milliseconds. That is longer than a node without
/// a copy takes from a read to its write.
pub const LOCK_LINGER_MS: u64 = 500;

/// A request for a lock is late after this many milliseconds plus [`STALLED_ROUND_TRIPS`]. The lock of
/// a quiet key has ended by then, so it causes no probe.
pub const LOCK_PROBE_MS: u64 = 100;

/// Writes in a group. Half a batch, so that they usually reach the other owners together.
pub const GROUP_WRITES_MAX: usize = BATCH_DELTAS_MAX / 2;

/// Percentage of the memory limit above which a process that takes sessions over evicts those of
/// signed-in users too (rule M2). By default its container has 200 %, and the process needs up to
/// half as much again as its sessions.
pub const SURPLUS_ABOVE_PERCENT: u64 = 125;

/// Percentage of the memory limit down to which a surplus is evicted. Users must be able to sign in
/// again, and a login form needs an anonymous session.
pub const SURPLUS_KEPT_PERCENT: usize = EVICT_ABOVE_PERCENT - 2;

/// Evictions of a surplus in one call. They free more than one answer to a repair request brings.
pub const SURPLUS_EVICTIONS_MAX: usize = 4 * NEED_KEYS_MAX;

/// Sessions that such a call examines: twice what its evictions need on average.
pub const SURPLUS_SEARCH_MAX: usize = 8 * EVICT_SEARCH_MAX;

/// How long a reported memory pressure is valid, in milliseconds. Every message repeats it, and
/// owners compare several times a minute. After that, one new session per shard probes whether the
/// peer has room again.
pub const MEMORY_PRESSURE_VALID_MS: u64 = 60_000;

/// How long the tombstone of an evicted session is kept, in milliseconds: six comparisons, so that
/// every owner that answers drops its copy. A copy that returns later does no harm (rule T3).
pub const EVICTED_KEPT_MS: u64 = 60_000;

/// How long the tombstone of a session with an expiry outlasts that expiry and the end, in
/// milliseconds: as after an eviction, every owner that answers has it by then (rule T6).
pub const EXPIRED_KEPT_MS: u64 = EVICTED_KEPT_MS;

/// How long the tombstone of a named key without an expiry is kept while there are too many, in
/// milliseconds. Such a key has no idle timeout, and a lock leaves a tombstone at each release.
pub const RECORD_KEPT_MS: u64 = 30 * 60_000;

/// Percentage of the memory limit that tombstones may use. Above it, new tombstones are kept only
/// for the idle timeout (rule T3), so that most of the memory remains for sessions.
pub const TOMBSTONES_PERCENT: usize = 25;

/// Eviction searches no further slot in a tick once it has examined this many sessions. That keeps
/// a tick short, and is four times what [`EVICT_PER_TICK_MAX`] evictions need on average.
pub const EVICT_SEARCH_MAX: usize = 4_096;

/// Sessions evicted in one tick. 640 per second and shard is more than a flood of bots creates, and
/// few enough that a burst does not empty the store.
pub const EVICT_PER_TICK_MAX: usize = 32;

/// Layouts that may be in force at once. A transition has two; each member removed during it adds
/// one. Beyond the limit, the middle layouts are dropped.
pub const LAYOUTS_MAX: usize = 8;

/// Default for how long a member that does not answer is expected to return with its data, in
/// milliseconds. Most partitions are shorter. After that time, affected users have to sign in
/// again.
pub const RETURN_WITHIN_MS: u64 = 120_000;

/// Removed processes that a view remembers because they may return. If a cluster loses more at
/// once, sessions that only the earliest of them hold are reported as missing until these processes
/// return.
pub const ABSENT_MAX: usize = 64;

/// Minimum interval between two reports that a peer has a later view, in milliseconds.
pub const NEWER_VIEW_REPORT_MS: u64 = 1_000;

/// For this many milliseconds after its stamp, an unknown writer may be a process that has just
/// joined, even if no peer has reported a later view. Views reach connected members faster. The
/// limit matters in a cluster that was re-created: the writers of the old one never appear, and
/// requests must not wait for them as long as browsers keep their tokens.
pub const NEWCOMER_MS: u64 = 60_000;

/// A writer whose incarnation is this far above the epoch, or further, belongs to another cluster.
/// No member lags by so many log entries, and a new generation begins at least this far above every
/// known epoch (rule V16).
pub const EPOCHS_AHEAD_MAX: u64 = 1 << 20;

/// For this many milliseconds after a write in another cluster, a session that no member has is
/// unavailable (rule V16). A new cluster gives the old one the same time. If the two never meet,
/// the visitor gets 503 until then.
pub const UNSEEN_CLUSTER_MS: u64 = 30_000;

/// After a process has moved to another cluster, a request for data that no member has waits up to
/// this many milliseconds for the other members of its previous cluster. They decide within a
/// second or two, and a request has five (rule V15).
pub const MERGING_MEMBERS_MS: u64 = 3_000;

/// After a pause or a refusal, a node waits this many milliseconds for a silent member while another
/// cluster is in sight (rule N7). The larger cluster takes 3 s to begin a merge, and the members then
/// move one by one.
pub const MERGE_WAIT_MS: u64 = 10_000;

/// Tombstones that one shard writes with neither a copy nor a token, per
/// [`UNPROVEN_ENDS_WINDOW_MS`] (rule D13). That is 270 logouts per second and process, and 400 kB a
/// minute if somebody makes up ids.
pub const UNPROVEN_ENDS_MAX: usize = 1_024;

/// The time in which [`UNPROVEN_ENDS_MAX`] applies, in milliseconds.
pub const UNPROVEN_ENDS_WINDOW_MS: u64 = 60_000;

/// Messages that one shard queues for sending, apart from delta batches. Further messages are
/// dropped; the requester asks again.
pub const ANSWERS_MAX: usize = 8_192;

/// Changes of one shard that wait for the log; 16 bytes each. A disk that falls further behind, for
/// minutes under any load, counts as failed.
pub const JOURNAL_KEYS_MAX: usize = 1 << 19;

/// A log takes this many changes of one shard without waiting for its next sync. The shard is locked
/// meanwhile, for about a microsecond each.
pub const JOURNAL_BATCH_KEYS: usize = 2_048;

/// Forwarded logins that one shard with a log remembers until it has answered them. If its disk
/// fails, the answer to an earlier one counts as that to a logout, and the login fails.
pub const REPLACEMENTS_MAX: usize = 256;

/// A logout that waits this many milliseconds for the disk fails. A request has five seconds.
pub const SYNC_WAIT_MS: u64 = 3_000;

/// Start numbers that a log remembers. Other logs name only processes that ran last.
pub const LOG_STARTS_MAX: usize = 64;

/// Processes that a log remembers: eighty rollouts of 50 nodes. A log from before them counts as
/// missing.
pub const KNOWN_PROCESSES_MAX: usize = 4_096;

/// Stops whose sessions a node keeps set aside. Each may take as much room as its log, so the one
/// that matters least goes.
pub const STOPS_MAX: usize = 4;

/// No restart or reboot takes this long, in milliseconds. Afterwards a cluster that has gone on stops
/// preparing for a log, although `persistence.max_age` may allow it for weeks.
pub const LONG_ABSENCE_MS: u64 = 3_600_000;

/// How often an idle node records that it still serves, in milliseconds.
pub const SERVED_INTERVAL_MS: u64 = 60_000;

/// Stops within this time of each other are restored together, in milliseconds. A crash loses as
/// much.
pub const LATER_STOP_MS: u64 = 1_000;

/// How long a restore waits for a log that it does not need, in milliseconds. That log may have the
/// last second of writes, and nodes that start together are there by then.
pub const SPARE_WAIT_MS: u64 = 10_000;

/// The pause after sessions that are set aside could not be read, in milliseconds. The cause may
/// pass, as a lack of file descriptors does.
pub const READ_RETRY_MS: u64 = 10_000;

const _: () = assert!(FRAME_BYTES_MAX >= 16 * SESSION_BYTES_MAX);
const _: () = assert!(FRAME_BYTES_MAX > RECORD_BYTES_MAX + 16 * BATCH_BYTES_MAX);
const _: () = assert!(LONG_MESSAGE_BYTES_MAX > 100 * RECORD_BYTES_MAX);
// The decoder counts up to eight bytes for a number of one byte.
const _: () =
    assert!(8 * PART_BYTES_MAX < FRAME_BYTES_MAX && PART_BYTES_MAX > 2 * COMPACT_BYTES_MAX);
const _: () = assert!(BATCH_BYTES_MAX * 2 < FRAME_BYTES_MAX);
const _: () = assert!(BATCHES_IN_FLIGHT_MAX < BATCHES_REMEMBERED_MAX);
const _: () = assert!(RETRANSMIT_MS_MIN > TICK_MS && RETRANSMIT_MS_MAX >= RETRANSMIT_MS_MIN);
const _: () = assert!(SUSPECT_MS >= 4 * HEARTBEAT_MS);
// After a shorter gap, the heartbeats in the socket arrive before their senders are given up.
const _: () = assert!(PAUSE_MS + HEARTBEAT_MS < SUSPECT_MS);
const _: () = assert!(EVICT_ABOVE_PERCENT < RESERVED_ABOVE_PERCENT && RESERVED_ABOVE_PERCENT < 100);
const _: () = assert!(EVICT_PER_TICK_MAX < EVICT_SEARCH_MAX);
const _: () = assert!(EVICTED_KEPT_MS > 2 * UNREACHABLE_MS - 1 && TOMBSTONES_PERCENT < 50);
const _: () = assert!(UNREACHABLE_MS > SUSPECT_MS);
const _: () = assert!(ROUND_REPEAT_MS * 4 < ROUND_STALL_MS);
const _: () = assert!(PENDING_READS_PER_PEER_MAX * 2 <= PENDING_READS_FOR_PEERS_MAX);
const _: () = assert!(
    PENDING_READS_FOR_PEERS_MAX < PENDING_READS_MAX
        && FORWARDED_COMMITS_PER_PEER_MAX < FORWARDED_COMMITS_MAX
);
const _: () = assert!(FORWARD_WITHOUT_PROBE_MS < STALLED_MS && STALLED_MS < RETRANSMIT_MS_MIN);
const _: () = assert!(2 * HEDGE_AFTER_MS_MIN < FETCH_RETRY_MS && FETCH_RETRY_MS < SUSPECT_MS);
const _: () = assert!(RECONNECT_GRACE_MS > HEARTBEAT_MS && RECONNECT_GRACE_MS < SUSPECT_MS);
const _: () = assert!(ROUND_STALL_MS < REPAIR_INTERVAL_MS);
const _: () = assert!(NEWCOMER_MS > UNREACHABLE_MS);

/// The largest log index, and number of a list, that a node accepts from a peer at this time. It grows by almost
/// 2^22 each second, so a higher generation always exists, whatever a peer has announced. It stays
/// below 2^54, because indexes become incarnations, whose upper bits are the edition (rule E4).
// Rule generation-is-unique (G3).
#[must_use]
pub fn index_max(now: session::Time) -> u64 {
    // The lower limit is for a clock that was never set.
    now.0.clamp(1 << 40, (1 << 42) - 1) << 12
}
