//! The limits of this crate, with units and reasons.

use std::time::Duration;

use session::Slot;

/// Shards of a process; they work in parallel. The number is the same on all nodes, so that a batch
/// from one shard belongs to exactly one shard of the receiver.
pub const SHARDS: u16 = 16;

/// Tasks that handle what peers send. Each peer belongs to one, so writes of different peers are
/// applied at the same time. With 16, two of three nodes hardly ever share a task.
pub(crate) const READERS: usize = 16;

/// A request that waits longer than this for a copy of its session fails and can be retried. If no
/// node that may have the session reconnects, it fails sooner.
pub const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// A request that waits longer than this for this process to become a member again fails. A live
/// process that was removed, after a pause or a partition, joins again within a fraction of this
/// time. `/health` reports a longer absence.
pub(crate) const REJOIN_TIMEOUT: Duration =
    Duration::from_millis(protocol::limits::RECONNECT_GRACE_MS);

/// For this long after its start, a process holds requests until it is a member. It may search for
/// 10 s before it founds a cluster. If it takes much longer, something is wrong, and requests fail.
pub(crate) const FIRST_JOIN_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a commit waits for a node that can execute it. The wait for acknowledgements has its
/// own limit, `replication.ack_timeout`. For a forwarded commit, this timeout covers both waits.
pub const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a host gets to say that the port of a silent peer is closed. Linux answers once a second,
/// and the probe looks for that answer every 250 ms. While the peer matters, the next check follows.
pub(crate) const PORT_CHECK_TIMEOUT: Duration = Duration::from_millis(1_300);

/// A request counts as a use of its session each time that it has run for this long. The handler
/// has had time to call [`Session::do_not_prolong`](crate::Session::do_not_prolong).
#[cfg(feature = "axum")]
pub(crate) const SLOW_REQUEST: Duration = Duration::from_secs(1);

/// First pause of [`Session::update`](crate::Session::update) after a conflict; each further one is
/// twice as long. Usually the write of the other request arrives in this time.
pub(crate) const UPDATE_PAUSE_MIN: Duration = Duration::from_millis(1);

/// `update` gives up when the pause reaches this length, after about a second in total.
pub(crate) const UPDATE_PAUSE_MAX: Duration = Duration::from_millis(1_000);

/// How often an open stream checks whether its session has ended.
pub(crate) const END_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Pause before a sign-in is tried again because the user was signed out everywhere a moment ago.
/// Clocks differ by less than half a second, and mostly by a few milliseconds.
pub(crate) const SIGN_IN_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// How long an exchanged refresh token gives the same successor again: parallel tabs, and responses
/// that were lost. A thief can use a stolen one for as long.
pub(crate) const REFRESH_GRACE: Duration = Duration::from_secs(30);

/// Attempts to exchange a refresh token or to start its session, while other requests do the same or
/// owners crash. The second one normally succeeds.
pub(crate) const REFRESH_TRIES_MAX: usize = 8;

/// Lost sessions that one process reports; 16 bytes each. Later ones are only counted.
pub(crate) const LOST_MAX: usize = 100_000;

/// How far back `sessions ended` looks, in milliseconds. A call on Monday may be about Friday.
pub(crate) const ENDS_PERIOD_MS: u64 = 7 * 24 * 3_600_000;

/// Ends of sessions that one process remembers for `sessions ended`, the same number in each shard.
/// It remembers as many ends of keys.
pub(crate) const ENDS_KEPT_MAX: usize = 131_072;

/// The memory of that many ends, in bytes. It does not count for `limits.memory`, so it must be small.
pub(crate) const ENDS_BYTES_MAX: usize = 7 << 20;

/// Ends in the answer of one node. Only a program signs in more often than this in a week.
pub(crate) const ENDS_ANSWERED_MAX: usize = 1_000;

/// Shortest text that counts as the session id in the name of a key. A shorter one could be found
/// by trying.
pub(crate) const KEY_ID_BYTES_MIN: usize = 16;

/// Values in a list of [`Messages`](crate::Messages): more than a page can show. A client that never
/// loads the next page must not fill its session. Parallel requests may exceed it until the next one.
pub const MESSAGES_MAX: usize = 32;

/// Events that wait until the application takes them; about 100 bytes each.
pub const EVENTS_WAITING_MAX: usize = 16_384;

/// How long [`Replica::stop`](crate::Replica::stop) waits until the other nodes have all writes.
pub const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);

/// How often a stopping node checks whether the other nodes have all writes.
pub(crate) const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long a stopping node waits for a member that was reachable a moment ago. Its link may be
/// being replaced, which takes a few round trips.
pub(crate) const FLUSH_RECONNECT_WAIT: Duration = Duration::from_secs(1);

/// How long a node whose drain has failed still answers, so that `replica-node drain` learns of it.
/// That command asks five times a second.
pub(crate) const STOP_FAILURE_SHOWN: Duration = Duration::from_secs(2);

/// How long a clean close of the connections may take.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The same after the flush has timed out. The links are too slow for their queues, and only have
/// to tell the peers of the stop.
pub(crate) const UNFLUSHED_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Attempts to generate an id in a slot of this node. With one copy on each of 64 nodes, one in
/// fifty sessions needs more, and is kept on another node. A node that has just joined owns no
/// slot, so all its attempts fail.
pub(crate) const PREFIX_TRIES_MAX: usize = 256;

/// How long a request may still be in progress after a login has replaced its session id, in
/// milliseconds. Browsers and proxies time out earlier.
pub(crate) const ROTATION_MS: u64 = 60_000;

/// How long a renewal waits for the first owner of its session, which decides between parallel
/// renewals. An owner that takes longer probably hangs, and any owner will do.
pub(crate) const FIRST_OWNER_WAIT: Duration = Duration::from_secs(1);

/// For this long, a browser that sends a replaced id is told to repeat its request,
/// in milliseconds. Its new id is on its way, or lost.
#[cfg(feature = "axum")]
pub(crate) const REPEAT_MS: u64 = 3_000;

/// How often one request is repeated, on whichever nodes. Browsers give up after 20 redirects.
#[cfg(feature = "axum")]
pub(crate) const REPEATS_MAX: usize = 3;

/// How long each such answer is held back, so that the new id has time to arrive.
#[cfg(feature = "axum")]
pub(crate) const REPEAT_PAUSE: Duration = Duration::from_secs(1);

/// How long the cookie lasts that counts the repeats: a pause, and a slow request.
#[cfg(feature = "axum")]
pub(crate) const REPEAT_COOKIE_AGE: Duration = Duration::from_secs(10);

/// The latest sessions of a user among which the successor of a replaced id is sought. Each costs a
/// read, and a browser whose response was lost comes back within seconds.
pub(crate) const SUCCESSOR_CANDIDATES_MAX: usize = 16;

/// Searches for the successor of a replaced id, if sessions are renewed while it reads them.
pub(crate) const SUCCESSOR_SEARCHES_MAX: usize = 4;

/// Earlier ids of the last minute that a renewed session remembers, 24 bytes each. A logout with one
/// of them still ends its device. For more, a browser must finish that many renewals while its logout
/// is on the way.
pub(crate) const EARLIER_IDS_MAX: usize = 32;

/// Replaced ids that are remembered because requests still send them; 40 bytes each.
pub(crate) const ROTATED_IDS_MAX: usize = 16_384;

/// Cookies of one name that are tried per request. Browsers send one for each matching path and
/// domain. More than a few indicate an attack.
#[cfg(feature = "axum")]
pub(crate) const COOKIES_PER_NAME_MAX: usize = 4;

/// Beyond this size of its cookies, in bytes, a browser loses those of some tenants. nginx and Apache
/// refuse a header of 8 kB; the rest is room for parallel logins.
#[cfg(feature = "axum")]
pub(crate) const COOKIE_BYTES_MAX: usize = 7_000;

/// Other tenants that a browser keeps in any case. Its other cookies may be large, behind a proxy
/// that allows more.
#[cfg(feature = "axum")]
pub(crate) const OTHER_TENANTS_MIN: usize = 3;

/// Cookies of other tenants that one response deletes, at least those of one tenant. nginx allows
/// the headers of a response 4 kB.
#[cfg(feature = "axum")]
pub(crate) const TENANT_COOKIES_DELETED_MAX: usize = 12;

/// Other tenants of a request whose last use is read: more than fit into 8 kB with a login each.
#[cfg(feature = "axum")]
pub(crate) const OTHER_TENANTS_READ_MAX: usize = 48;

/// Tenants whose settings a layer keeps, about 2 kB each. Visitors may choose the names.
#[cfg(feature = "axum")]
pub(crate) const TENANTS_CACHED_MAX: usize = 4_096;

/// The longest name of such a tenant, in bytes: a host with a port.
#[cfg(feature = "axum")]
pub(crate) const CACHED_TENANT_BYTES_MAX: usize = 260;

/// Connected nodes that are not members. If members are agreed at run time, these are nodes that
/// are about to join. More have to wait.
pub const STRANGERS_MAX: usize = 64;

/// How often a stopping node logs what is still missing.
pub(crate) const FLUSH_REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// How often a process checks whether another process still uses its name.
pub(crate) const NAME_INTERVAL: Duration = Duration::from_secs(1);

const _: () = assert!(Slot::COUNT.is_multiple_of(SHARDS));
const _: () = assert!(OPEN_TIMEOUT.as_millis() > protocol::limits::RECONNECT_GRACE_MS as u128);
const _: () = assert!(COMMIT_TIMEOUT.as_millis() > protocol::limits::RECONNECT_GRACE_MS as u128);
const _: () = assert!(COMMIT_TIMEOUT.as_millis() < protocol::limits::REQUEST_MS_MAX as u128);
