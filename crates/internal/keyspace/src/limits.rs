//! The limits of keys, with units and reasons.

use std::time::Duration;

use protocol::limits::{EDITS_MAX, FORWARD_RETRY_MS, FRAME_BYTES_MAX, STALLED_MS};
use session::{ABSOLUTE_TIMEOUT_MS_MAX, RECORD_ATTRIBUTES_MAX, RECORD_BYTES_MAX};

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;

/// Number of databases, as in Redis.
pub const DATABASES: u8 = 16;

const _: () = assert!(DATABASES == 16, "`session::reserved::PORT_NAMESPACE` names the next one");

/// Length of a name in bytes. Session stores use about a hundred.
pub const NAME_BYTES_MAX: usize = 1_024;

/// Fields of a hash. A record needs its remaining attributes for the name, the expiry and the like.
pub(crate) const FIELDS_MAX: usize = 8_000;

/// Fields that one commit writes or removes. Each may take three more edits, for its counters.
pub(crate) const FIELDS_AT_ONCE: usize = 1_000;

/// Records that a deletion ends in one round trip. Only a large set has more.
pub(crate) const ENDS_AT_ONCE: usize = 16;

/// A record of this many bytes takes no further member, because each change sends all its members.
/// That is about 200 session ids.
pub(crate) const PART_BYTES: usize = 16 << 10;

/// Bytes of all records of a set or sorted set: about 200,000 session ids. Some commands read all.
pub(crate) const SET_BYTES_MAX: usize = 16 << 20;

/// A set with at most this many records gets no summaries. Reading all its records costs less than
/// changing one.
pub(crate) const SMALL_SET_RECORDS_MAX: usize = 8;

/// Members that one command looks up in the summaries of a large set. A command with more members
/// would read most records anyway.
pub(crate) const SEARCHED_MEMBERS_MAX: usize = 500;

/// The sweep copies a record that is not lasting this many milliseconds before its life ends. Most
/// keys have expired by then, and a week outlasts any outage.
pub(crate) const MOVED_BEFORE_MS: u64 = 7 * DAY_MS;

/// Life of a record of a set that is not lasting, in milliseconds. The sweep ends it before its
/// hard deadline.
pub(crate) const SET_LIFE_MS: u64 = ABSOLUTE_TIMEOUT_MS_MAX - MINUTE_MS;

/// Life of any other record that is not lasting, in milliseconds. It is shorter, so that a set
/// outlives the keys that it indexes.
pub(crate) const LIFE_MS: u64 = ABSOLUTE_TIMEOUT_MS_MAX - DAY_MS;

/// From this age in milliseconds, a record that is not lasting takes no new string or member. They
/// go to a new record, which has its whole life ahead.
pub(crate) const FRESH_MS: u64 = SET_LIFE_MS - LIFE_MS;

/// How long writes to a final name are dropped after its deletion, in milliseconds. No request
/// runs longer.
pub(crate) const FINAL_MS: u64 = 10 * MINUTE_MS;

/// A write may be on its way to an owner for this many milliseconds after its stamp: as long as
/// it waits for a silent owner, plus the difference of two clocks.
pub(crate) const WRITE_SPREADS_MS: u64 = 1_000;

/// Writes reuse an empty record for this many milliseconds after its last write. The sweep waits
/// twice as long before it ends the record, so that no addition is still on its way.
pub(crate) const EMPTY_REUSED_MS: u64 = 30_000;

/// Two records of a hash that are created within this many milliseconds count as concurrent: their
/// creators may have missed each other for a few round trips, and their clocks differ.
pub(crate) const CREATED_TOGETHER_MS: u64 = 1_000;

/// For this many milliseconds after its creation, a record without an expiry is assumed to get one
/// soon. Session stores write a hash first, and its expiry next.
pub(crate) const EXPIRY_FOLLOWS_MS: u64 = MINUTE_MS;

/// Bytes of the edits of one write. More cannot fit into a record, and might not fit into a frame.
pub(crate) const EDIT_BYTES_MAX: usize = RECORD_BYTES_MAX;

/// A published message with its channel may have this many bytes more than a key. Spring publishes
/// all fields of a new session, with a few bytes around each. A key takes at most half of a frame.
pub(crate) const MESSAGE_EXTRA_BYTES: usize = 64 * 1024;

/// Messages that wait until the subscribers take them. Most are names of about 100 bytes.
pub const MESSAGES_WAITING_MAX: usize = 4_096;

/// Time for the first attempt of a write that can be repeated. The owner to which the write was
/// forwarded may have crashed. An owner that was only slow drops the write after this time (rule
/// B5).
pub(crate) const FIRST_ATTEMPT: Duration = Duration::from_millis(600);

/// Time for the last or only attempt of a write to find an owner, as for the commit of a request.
pub(crate) const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The same for a group under a lock. If its owner has crashed, the commands that wait for that lock
/// must still get it within the default of `resp.wait_max`.
pub(crate) const GROUP_TIMEOUT: Duration = Duration::from_secs(3);

/// A script or transaction with this many drafts begins none for a key that it only reads. It may read
/// far more keys than fit into memory, but reads only a few twice.
pub(crate) const READ_DRAFTS_MAX: usize = 64;

/// First pause before a command starts again because its record has ended. Each further pause is
/// twice as long.
pub(crate) const PAUSE_MIN: Duration = Duration::from_millis(1);

/// A command gives up when its pause reaches this length, after about a second in total.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(1);

/// How often a command looks for a key that a process outside of the cluster may hold.
pub(crate) const LOOKUP_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A read waits for `resp.wait_max` in this many steps. A pause of the node then uses up only one of
/// them, and the read still has time for the answers of the other owners.
pub(crate) const WAIT_STEPS: u32 = 8;

/// While another node waits for a lock, no turn begins this long after its grant. A full pipeline
/// needs less, even if its key must be fetched over a long distance.
pub(crate) const LOCK_SHARED_FOR: Duration = Duration::from_millis(500);

/// How long a node keeps a lock for the next command of a client on the same machine.
pub(crate) const LOCK_LINGER: Duration = Duration::from_millis(2);

/// Keys of one script or transaction whose turns it takes. Each costs a round trip and the wait for the
/// other nodes, and all must fit into `resp.wait_max`. Locks and limiters have at most five.
pub const TURNS_MAX: usize = 8;

/// After a write has found memory full, no group has the writes of several commands for this long. An
/// owner refuses a group as a whole, but removals and expiries must still work.
pub(crate) const FULL_REMEMBERED_FOR: Duration = Duration::from_secs(10);

/// Slots that a scan reads at once.
pub(crate) const SCAN_SLOTS_MAX: u16 = 64;

/// The sweep visits every slot once in this time.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Steps of one sweep. Short steps keep it from delaying requests.
pub(crate) const SWEEP_STEPS: u16 = 64;

/// One in this many sweeps is thorough. It also looks for empty records, and into slots whose first
/// owner is another node. That node may have failed, or may serve no keys.
pub(crate) const THOROUGH_SWEEP_EVERY: u64 = 6;

/// Keys that the sweep removes at once.
pub(crate) const SWEEP_KEYS_MAX: usize = 64;

const _: () = assert!(FIRST_ATTEMPT.as_millis() > (FORWARD_RETRY_MS + STALLED_MS) as u128);
const _: () = assert!(EMPTY_REUSED_MS as u128 > 2 * COMMIT_TIMEOUT.as_millis());
const _: () = assert!(EDIT_BYTES_MAX < FRAME_BYTES_MAX / 4 * 3);
const _: () =
    assert!(4 * FIELDS_AT_ONCE + 16 < EDITS_MAX && FIELDS_MAX + 16 < RECORD_ATTRIBUTES_MAX);
const _: () = assert!(PART_BYTES / 16 + 16 < EDITS_MAX);
const _: () = assert!(session::Slot::COUNT.is_multiple_of(SWEEP_STEPS));
