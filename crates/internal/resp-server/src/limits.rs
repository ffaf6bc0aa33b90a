//! The fixed limits of a connection. `[resp]` has those of the whole port.

use std::time::Duration;

/// Largest command of a client. A key holds far less; this is for [`resp::ARGUMENTS_MAX`] names of
/// 96 bytes.
pub(crate) const REQUEST_BYTES_MAX: usize = 16 << 20;

/// Largest command of a script, and largest sum of the commands in `MULTI`.
pub(crate) const COMMAND_BYTES_MAX: usize = 8 << 20;

/// Largest reply of `KEYS`, `MGET` and `HMGET`: [`resp::ARGUMENTS_MAX`] sessions of 512 bytes.
pub(crate) const REPLY_BYTES_MAX: usize = 64 << 20;

/// A command with more arguments, or more strings in its reply, is a bulk command: it gets only a
/// part of the budget. So is a command whose strings exceed [`BUFFERED_BYTES_MAX`].
pub(crate) const ORDINARY_ARGUMENTS_MAX: usize = 1_024;

/// A list of strings that takes more memory gets less of the budget than ordinary commands.
pub(crate) const ORDINARY_LIST_BYTES_MAX: usize = 1 << 20;

/// After a longer reply, the output of a connection keeps no spare capacity. Only a collection can
/// be longer, so a pipeline of large sessions does not move its output for each of them.
pub(crate) const SHORT_REPLY_BYTES_MAX: usize = 2 << 20;

/// Largest command before `AUTH`, as in Redis.
pub(crate) const STRANGER_COMMAND_BYTES_MAX: usize = 16 << 10;

/// Most commands without a reply. Further ones wait in the socket.
pub(crate) const IN_FLIGHT_MAX: usize = 1_024;

/// The same while the buffers of all connections are tight, as when their commands wait after a
/// pause. It still hides most round trips, and a thousand such connections fit the default buffers.
pub(crate) const TIGHT_IN_FLIGHT_MAX: usize = 64;

/// Most keys of a script that overlaps with the other commands of its connection. Each key takes an
/// entry in the pipeline. Locks and rate limiters have at most five.
pub(crate) const PIPELINED_SCRIPT_KEYS_MAX: usize = 16;

/// With this many bytes of running commands and unsent replies, further commands wait in the
/// socket.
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

/// Most scripts that run at once. Each needs a thread while it waits for other nodes.
pub(crate) const SCRIPTS_AT_ONCE_MAX: usize = 32;

/// After this time, the next scripts no longer wait for a script, and its processor time begins to
/// count. Locks and rate limiters need a twentieth of it.
pub(crate) const QUICK_SCRIPT_TIME: Duration = Duration::from_millis(1);

/// The stack of such a thread. Lua nests 200 calls of its library, with up to 10 KiB each.
pub(crate) const SCRIPT_STACK_BYTES: usize = 8 << 20;

/// Most instructions of one script. Locks and rate limiters need less than a thousand.
pub(crate) const SCRIPT_INSTRUCTIONS_MAX: u32 = 5_000_000;

/// The processor time of one script. It stops scripts whose few instructions work on large strings.
pub(crate) const SCRIPT_COMPUTE_TIME_MAX: Duration = Duration::from_secs(2);

/// Most commands of one script. The next scripts for its keys wait until it ends.
pub(crate) const SCRIPT_COMMANDS_MAX: usize = 1_000;

/// The memory of one script: room for a few copies of the largest string.
pub(crate) const SCRIPT_MEMORY_BYTES_MAX: usize = 8 << 20;

/// A Lua state that is larger after a script is replaced, so that the next script has its memory.
pub(crate) const IDLE_LUA_BYTES_MAX: usize = 512 << 10;

/// Most scripts in the cache of a node. An application has a few dozen, unless it generates them.
pub(crate) const CACHED_SCRIPTS_MAX: usize = 1_000;

/// The size of their texts together.
pub(crate) const CACHED_SCRIPTS_BYTES_MAX: usize = 4 << 20;

const _: () = assert!(resp::SCRIPT_BYTES_MAX < CACHED_SCRIPTS_BYTES_MAX);
