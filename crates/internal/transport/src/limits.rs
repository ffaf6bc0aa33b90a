//! The limits of this crate, with units and reasons. Together they bound the memory that peers and
//! unauthenticated clients can make this node use.

use std::time::Duration;

/// Longest hello, in bytes. It is read before the peer is fully checked.
pub const HELLO_BYTES_MAX: usize = 1024;

/// Overhead of a queued frame, in bytes. Charged so that the number of empty frames is bounded too.
pub(crate) const FRAME_OVERHEAD_BYTES: usize = 64;

/// Flow control window of one stream, in bytes. Small, so that little data of the bulk lane can be
/// in front of a live frame on the wire.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 256 * 1024;

/// Flow control window of one connection, in bytes, in each direction.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 1024 * 1024;

/// Streams that a peer may open on one connection: its lanes, or the control lane and a revocation
/// list.
pub(crate) const STREAMS_MAX: u32 = 2;

// A bulk lane without a reader must not use up the window of the live lane on its connection.
const _: () = assert!(CONNECTION_WINDOW_BYTES >= 2 * STREAMS_MAX * STREAM_WINDOW_BYTES);

/// Bytes written to a stream at once.
pub(crate) const WRITE_BATCH_BYTES: usize = 64 * 1024;

/// Largest buffer that a lane keeps for its next write, in bytes. Most writes are smaller.
pub(crate) const SPARE_BUFFER_BYTES_MAX: usize = 16 * 1024;

/// Received frames up to this size share buffers of this size, in bytes. The inbox counts only the
/// frames, and any two buffers in a row are at least half full.
pub(crate) const SHARED_BUFFER_BYTES: usize = 4 * 1024;

/// Most turns that other tasks get to add frames to a write. Each delays the first frame.
pub(crate) const GATHER_TURNS_MAX: usize = 8;

/// No further turn begins after this time. On a busy thread, one turn takes tens of milliseconds.
pub(crate) const GATHER_TIME_MAX: Duration = Duration::from_millis(2);

/// A lane is quiet after this time without a write, if the last write also had only one frame after
/// such a time. Its next frame does not wait for others, because there are hardly ever any.
pub(crate) const QUIET_TIME_MIN: Duration = Duration::from_millis(1);

/// Largest datagram, in bytes. A connection begins with 1,200, and grows as far as its probes
/// arrive. A datagram costs about the same time at any size.
pub(crate) const DATAGRAM_BYTES_MAX: u16 = 6_500;

/// Most datagrams in one system call. Together they must fit the 64 KiB of an IP packet.
pub(crate) const DATAGRAMS_AT_ONCE_MAX: usize = 10;

const _: () = assert!(DATAGRAMS_AT_ONCE_MAX * DATAGRAM_BYTES_MAX as usize <= 65_507);

/// Room for the datagrams that the system passes as one, counted in the largest. They have less
/// than 64 KiB together. quinn would make room for 64 of them, in each of 32 buffers.
pub(crate) const RECEIVED_AT_ONCE_MAX: usize =
    (64_usize << 10).div_ceil(DATAGRAM_BYTES_MAX as usize);

/// Most buffers that one system call fills. quinn offers 32 and prepares each for every call, but
/// most calls get one datagram or none.
pub(crate) const RECEIVE_BUFFERS_MAX: usize = 8;

/// How often a connection tries larger datagrams again. A search on Ethernet loses about 50 kB.
pub(crate) const MTU_SEARCH_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// The congestion window before the first loss is at least this many datagrams (RFC 9002, 7.2). It
/// follows their size: one large datagram would fill a window for small ones, and a window for
/// large ones would block a slow link for seconds.
pub(crate) const INITIAL_WINDOW_DATAGRAMS: u64 = 10;

/// A packet counts as lost when this many later ones have arrived. With QUIC's usual 3, a jitter of
/// 0.3 ms on a fast link looks like constant loss, and the congestion window stays at its minimum.
/// A quinn receiver drops packets that are later still.
pub(crate) const REORDERED_PACKETS_MAX: u32 = 128;

/// A packet that was overtaken also counts as lost this many round trips after it was sent. The
/// usual 9/8 is too short: a peer that waits for its own congestion window acknowledges late.
pub(crate) const LOST_AFTER_ROUND_TRIPS: f32 = 1.5;

/// Bytes read from a stream at once.
pub(crate) const READ_CHUNK_BYTES: usize = 64 * 1024;

/// Accepted connections of one peer that wait to be processed.
pub(crate) const OFFERS_MAX: usize = 8;

/// Incoming attempts of one peer that wait for their second connection or its answer.
pub(crate) const ATTEMPTS_MAX: usize = 4;

/// One address may use at most this fraction of `handshakes_max` (1/n), so that it cannot block all
/// others.
pub(crate) const HANDSHAKES_PER_ADDRESS_DIVISOR: usize = 2;

/// Concurrent handshakes that are always allowed from a member's address. A link needs two, and a
/// process that was just restarted may have left two behind.
pub(crate) const MEMBER_HANDSHAKES_MIN: usize = 4;

/// From this number of concurrent handshakes on, an address must be validated. Spoofed packets fail
/// validation, so they can take only this many of a member's slots.
pub(crate) const UNVALIDATED_HANDSHAKES_MAX: usize = 2;

const _: () = assert!(UNVALIDATED_HANDSHAKES_MAX < MEMBER_HANDSHAKES_MIN);

/// Incoming connections that wait to be processed; more are refused.
pub(crate) const INCOMING_MAX: usize = 256;

/// Bytes buffered for one waiting connection: its first flight.
pub(crate) const INCOMING_BYTES_MAX: u64 = 16 * 1024;

/// Bytes buffered for all waiting connections.
pub(crate) const INCOMING_BYTES_TOTAL_MAX: u64 = 1024 * 1024;

/// Requested buffer size of the UDP socket, in bytes. With the usual system default, bulk traffic
/// loses thousands of packets; with this size, none.
pub(crate) const SOCKET_BUFFER_BYTES: usize = 4 * 1024 * 1024;

/// Longest wait for closed connections when the endpoint stops. The close was sent before. A peer
/// that missed it gets a reset or times out.
pub(crate) const CLOSE_WAIT_MAX: Duration = Duration::from_millis(500);

/// Time in which a connected process must answer a probe before another process of its name
/// replaces it, as a fraction of `connect_timeout`. The new process waits for the result.
pub(crate) const PROBE_TIMEOUT_FRACTION: f64 = 1.0 / 3.0;

/// How often the result of a probe is checked.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_millis(5);

/// Shortest time between two checks for a stalled connection. It is a little shorter than the time
/// between two heartbeats, which may be late by a tick.
pub(crate) const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(400);

/// A link is replaced if only its data connection gets no answer for this long. With heartbeats
/// that is at least seven pings, which a lossy path hardly loses in a row.
pub(crate) const DATA_STALL_MAX: Duration = Duration::from_secs(4);

/// Data makes room for heartbeats only if its round trip has grown by more than this. Otherwise no
/// queue has held them up: on a long path, a late or lost one looks the same.
pub(crate) const QUEUE_DELAY_MIN: Duration = Duration::from_millis(50);

/// How long data makes room: until after the next heartbeat.
pub(crate) const YIELD_TIME: Duration = Duration::from_millis(600);

/// A round trip that stays longer for this time belongs to the path. A queue of our own data would
/// have been emptied meanwhile.
pub(crate) const PATH_AGE_MAX: Duration = Duration::from_secs(30);

/// Initial estimate of the round trip time. Losing the first packet costs a small multiple of it.
/// With less, a handshake repeats its packets faster than a link of 128 kbit/s carries them.
pub(crate) const INITIAL_RTT: Duration = Duration::from_millis(100);

/// Packets that a peer may receive before it acknowledges them at once, instead of one. Most
/// acknowledgements then travel with a frame. More would stall a small congestion window.
pub(crate) const UNACKNOWLEDGED_PACKETS_MAX: u32 = 3;

/// How long a peer may wait for a frame to carry its acknowledgement. After heavy loss, the
/// congestion window is smaller than [`UNACKNOWLEDGED_PACKETS_MAX`], and each round takes this long.
pub(crate) const ACK_DELAY_MAX: Duration = Duration::from_millis(5);

/// A node warns this long before its certificate expires. Long enough for a vacation.
pub(crate) const EXPIRY_WARNING: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// Interval between two warnings about the expiry.
pub(crate) const EXPIRY_LOG_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// Longest revocation list, in bytes: room for about 1,000 certificates. Each node sends a copy to
/// each linked node.
pub(crate) const REVOCATION_LIST_BYTES_MAX: usize = 64 * 1024;

/// Longest serial number of a certificate, in bytes (RFC 5280 section 4.1.2.2).
pub(crate) const SERIAL_BYTES_MAX: usize = 20;

/// Longest reason text of a closed connection, in bytes.
pub(crate) const REASON_BYTES_MAX: usize = 256;

/// Minimum time between two log lines about refusals with the same reason.
pub(crate) const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Longest operator request, in bytes.
pub const OPERATOR_REQUEST_BYTES_MAX: usize = 64 * 1024;

/// Longest answer to an operator, in bytes: the status of a large cluster. Equal to the longest
/// frame between nodes.
pub const OPERATOR_ANSWER_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Concurrent operator connections: people and monitoring. The other connections are for peers.
pub(crate) const OPERATORS_MAX: usize = 8;

/// Concurrent requests per connection of an operator: a long one, and one to check its progress.
pub(crate) const OPERATOR_REQUESTS_MAX: usize = 2;

// Memory for all answers, in bytes, if no operator reads.
const _: () =
    assert!(OPERATORS_MAX * OPERATOR_REQUESTS_MAX * OPERATOR_ANSWER_BYTES_MAX <= 64 * 1024 * 1024);

/// Addresses of one host name that an operator tries in parallel.
pub(crate) const OPERATOR_ADDRESSES_MAX: usize = 8;

/// Configurable limits. The defaults are those of the protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Longest frame, in bytes, in both directions. The format allows up to 2 GiB.
    pub frame_bytes_max: usize,
    /// Size of the send queue, in bytes, per peer and lane. An empty queue accepts any frame. The
    /// default has room for all unacknowledged batches of a peer (4 MiB) and for answers. A peer
    /// that requests much and reads nothing fills two lanes.
    pub lane_queue_bytes_max: usize,
    /// Received bytes that wait for [`Events::next`](crate::Events::next), per peer and lane. At
    /// the limit, the stream is not read. A single larger frame is accepted.
    pub lane_inbox_bytes_max: usize,
    /// Concurrent incoming handshakes. More are refused, except a few from the addresses of
    /// members. One address may use half of them. Each member greets a new node with up to three,
    /// and the default has room for 64 members on one host.
    pub handshakes_max: usize,
    /// Number of concurrent handshakes at which address validation (QUIC Retry) starts.
    pub handshakes_before_retry: usize,
    /// Concurrent connections of all peers. More are refused.
    pub connections_max: usize,
    /// A connection is closed after this time of silence. The shorter setting of both nodes
    /// applies. It must be a multiple of `keep_alive_interval` and is therefore long. Users that
    /// detect failures themselves should call [`Endpoint::disconnect`](crate::Endpoint::disconnect)
    /// earlier.
    pub idle_timeout: Duration,
    /// Idle time before a keep-alive packet is sent. In a large cluster most links are idle, and a
    /// node has two connections with every other node.
    pub keep_alive_interval: Duration,
    /// Time limit of each step of a connection attempt: a handshake, or the exchange of hellos.
    pub connect_timeout: Duration,
    /// Shortest pause between two connection attempts.
    pub backoff_min: Duration,
    /// Longest pause between two connection attempts.
    pub backoff_max: Duration,
    /// Maximum age of a link, so that it cannot outlive its certificate for longer. Each link is
    /// replaced at a random age between half of this and all of it, so that not all links of a
    /// cluster are replaced at once.
    pub connection_age_max: Duration,
    /// Time limit for an operator request, from its first byte to the last byte of its answer.
    pub operator_deadline: Duration,
    /// An operator without a request is disconnected after this time, to make room for others.
    pub operator_idle_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            frame_bytes_max: 4 * 1024 * 1024,
            lane_queue_bytes_max: 6 * 1024 * 1024,
            lane_inbox_bytes_max: 1024 * 1024,
            handshakes_max: 384,
            handshakes_before_retry: 16,
            connections_max: 2048,
            idle_timeout: Duration::from_secs(30),
            keep_alive_interval: Duration::from_secs(10),
            connect_timeout: Duration::from_secs(3),
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_secs(5),
            connection_age_max: Duration::from_secs(24 * 60 * 60),
            operator_deadline: Duration::from_secs(30),
            operator_idle_timeout: Duration::from_secs(60),
        }
    }
}
