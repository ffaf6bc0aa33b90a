//! The fixed limits of a connection. `[resp]` has those of the whole port.

use std::time::Duration;

/// Largest command, and largest sum of the commands in `MULTI`. A key holds far less; the rest is
/// for commands with many names.
pub(crate) const COMMAND_BYTES_MAX: usize = 8 << 20;

/// Largest command before `AUTH`, as in Redis.
pub(crate) const STRANGER_COMMAND_BYTES_MAX: usize = 16 << 10;

/// Most commands without a reply. Further ones wait in the socket.
pub(crate) const IN_FLIGHT_MAX: usize = 1_024;

/// With this many bytes of running commands and unsent replies, further commands wait in the
/// socket. It is also the largest reply of `KEYS` and `MGET`.
pub(crate) const BUFFERED_BYTES_MAX: usize = 8 << 20;

/// Most channels and patterns of one connection. Each message is compared with all patterns.
pub(crate) const SUBSCRIPTIONS_MAX: usize = 1_024;

/// A subscriber takes messages for one write until they have this size. Far below
/// [`BUFFERED_BYTES_MAX`], at which it would be disconnected.
pub(crate) const MESSAGES_AT_ONCE_BYTES: usize = 32 << 10;

/// Each connection has one buffer of this size for reading. It holds a hundred usual commands.
pub(crate) const READ_BYTES: usize = 4 << 10;

/// A client that takes no reply for this long is disconnected, so that its buffers serve others.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a closing connection waits until the client has read the last reply.
pub(crate) const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long running commands may take when the node stops. They end by themselves earlier, unless
/// their client does not read.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
