//! The commands that the port knows, with checked arguments.

mod arguments;
mod connection;
mod effects;
mod error;
mod keys;
mod scripts;
mod sorted_sets;

use bytes::Bytes;

use crate::{Pattern, Protocol, Request};
use arguments::Arguments;
pub use error::CommandError;
pub use scripts::{SCRIPT_BYTES_MAX, Script, script_digest};
pub use sorted_sets::{Score, ScoreOptions, ScoreRange, Selection, SortedSetCommand};

/// Longest name of a key, channel or client, and longest pattern. Session stores need about 100
/// bytes. It also bounds the time that one pattern takes for one name.
pub const NAME_BYTES_MAX: usize = 1 << 10;

/// The number of databases, as in Redis.
pub const DATABASES: u8 = 16;

/// A command, by what it concerns. That decides which commands may run at the same time. There is
/// no `Debug`, because names and values are secrets.
#[derive(Clone, PartialEq, Eq)]
pub enum Command {
    /// Concerns the key with this name.
    Key(Bytes, KeyCommand),
    /// Concerns several keys, or the whole cluster.
    Keyspace(KeyspaceCommand),
    /// Concerns only the connection.
    Connection(ConnectionCommand),
}

/// A command for one key.
#[derive(Clone, PartialEq, Eq)]
pub enum KeyCommand {
    /// `GET`
    Get,
    /// `STRLEN`
    Length,
    /// `SET`, `SETEX`, `PSETEX`
    Set(Bytes, Condition, SetExpiry),
    /// `SET` with `GET`, `GETSET`
    GetAndSet(Bytes, Condition, SetExpiry),
    /// `GETEX`
    GetAndExpire(SetExpiry),
    /// `GETDEL`
    GetAndDelete,
    /// `SETNX`, which answers with a number.
    SetIfAbsent(Bytes),
    /// `APPEND`
    Append(Bytes),
    /// `EVAL` or `EVALSHA` with one key.
    Script(Box<Script>),
    /// `DEL` or `UNLINK` with one name.
    Delete,
    /// `EXISTS` with one name.
    Exists,
    /// `TYPE`
    Type,
    /// `EXPIRE`, `PEXPIRE`, `EXPIREAT`, `PEXPIREAT`
    Expire(Expiry, ExpireIf),
    /// `PERSIST`
    Persist,
    /// `TTL`, `PTTL`
    TimeToLive(TimeUnit),
    /// `EXPIRETIME`, `PEXPIRETIME`
    ExpireTime(TimeUnit),
    /// `HSET`
    HashSet(Vec<(Bytes, Bytes)>),
    /// `HMSET`, which answers `OK`.
    HashSetMany(Vec<(Bytes, Bytes)>),
    /// `HGET`
    HashGet(Bytes),
    /// `HMGET`
    HashGetMany(Vec<Bytes>),
    /// `HGETALL`
    HashGetAll,
    /// `HKEYS`
    HashFields,
    /// `HVALS`
    HashValues,
    /// `HLEN`
    HashLength,
    /// `HEXISTS`
    HashContains(Bytes),
    /// `HDEL`
    HashRemove(Vec<Bytes>),
    /// `SADD`
    SetAdd(Vec<Bytes>),
    /// `SREM`
    SetRemove(Vec<Bytes>),
    /// `SMEMBERS`
    SetMembers,
    /// `SISMEMBER`
    SetContains(Bytes),
    /// `SCARD`
    SetLength,
    /// `INCR`, `INCRBY`, `DECR`, `DECRBY`; with a field, `HINCRBY`.
    AddInteger(Option<Bytes>, i64),
    /// `INCRBYFLOAT`; with a field, `HINCRBYFLOAT`. The amount is not checked yet.
    AddDecimal(Option<Bytes>, Bytes),
    /// `ZADD` and its relatives.
    SortedSet(SortedSetCommand),
}

/// A command for several keys, or for the whole cluster.
#[derive(Clone, PartialEq, Eq)]
pub enum KeyspaceCommand {
    /// `MGET`
    Get(Vec<Bytes>),
    /// `DEL`, `UNLINK`
    Delete(Vec<Bytes>),
    /// `EXISTS`
    Exists(Vec<Bytes>),
    /// `RENAME`: the old name and the new name.
    Rename(Bytes, Bytes),
    /// `RENAMENX`
    RenameIfAbsent(Bytes, Bytes),
    /// `KEYS`
    Keys(Pattern),
    /// `SCAN`
    Scan(Scan),
    /// `DBSIZE`
    Size,
    /// `FLUSHDB`
    Clear,
    /// `PUBLISH`: the channel and the message.
    Publish(Bytes, Bytes),
    /// `EVAL` or `EVALSHA` with several keys or none.
    Script(Box<Script>),
    /// `SCRIPT LOAD`, with the text.
    ScriptLoad(Bytes),
    /// `SCRIPT EXISTS`, with the digests.
    ScriptExists(Vec<String>),
    /// `SCRIPT FLUSH`
    ScriptFlush,
}

/// A command that needs no keys.
#[derive(Clone, PartialEq, Eq)]
pub enum ConnectionCommand {
    /// `PING`
    Ping(Option<Bytes>),
    /// `ECHO`
    Echo(Bytes),
    /// `HELLO`
    Hello {
        /// `None` keeps the version.
        protocol: Option<Protocol>,
        /// The option `AUTH`.
        credentials: Option<Credentials>,
        /// The option `SETNAME`.
        name: Option<Bytes>,
    },
    /// `AUTH`
    Auth(Credentials),
    /// `SELECT`, with a number below [`DATABASES`].
    Select(u8),
    /// `QUIT`
    Quit,
    /// `RESET`
    Reset,
    /// `CLIENT ID`
    ClientId,
    /// `CLIENT GETNAME`
    ClientName,
    /// `CLIENT SETNAME`
    SetClientName(Bytes),
    /// `CLIENT SETINFO`, which describes the client's library.
    SetClientInfo,
    /// `COMMAND`, with which `redis-cli` asks for hints.
    Commands,
    /// `TIME`
    Time,
    /// `SLOWLOG GET` and `LATENCY LATEST`, with which monitors ask for slow commands.
    SlowCommands,
    /// `SLOWLOG LEN`
    SlowCommandCount,
    /// `LATENCY HISTOGRAM`
    LatencyHistograms,
    /// `INFO`, with the names of sections.
    Info(Vec<Bytes>),
    /// `CONFIG GET`, with patterns.
    ConfigGet(Vec<Bytes>),
    /// `CONFIG SET notify-keyspace-events`, with the letters of the classes.
    SetKeyspaceEvents(Bytes),
    /// `MULTI`
    Multi,
    /// `EXEC`
    Exec,
    /// `DISCARD`
    Discard,
    /// `SUBSCRIBE`, `PSUBSCRIBE`
    Subscribe(Topic, Vec<Bytes>),
    /// `UNSUBSCRIBE`, `PUNSUBSCRIBE`. An empty list means all.
    Unsubscribe(Topic, Vec<Bytes>),
}

/// When `SET` writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// Without an option.
    Always,
    /// `NX`
    IfAbsent,
    /// `XX`
    IfPresent,
}

/// The options of `EXPIRE`.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct ExpireIf {
    /// Only if the key has no expiry.
    pub nx: bool,
    /// Only if it has one.
    pub xx: bool,
    /// Only to a later time.
    pub gt: bool,
    /// Only to an earlier time.
    pub lt: bool,
}

/// What `SET` or `GETEX` does with the expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SetExpiry {
    /// `SET` without an option, `GETEX` with `PERSIST`.
    Remove,
    /// `SET` with `KEEPTTL`, `GETEX` without an option.
    Keep,
    /// `EX`, `PX`, `EXAT`, `PXAT`
    Replace(Expiry),
}

/// When a key expires. It may be in the past.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expiry {
    /// Milliseconds from now.
    After(i64),
    /// Milliseconds since 1970.
    At(i64),
}

/// The unit of a time in a command or reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeUnit {
    /// As in `TTL`.
    Seconds,
    /// As in `PTTL`.
    Milliseconds,
}

/// The arguments of `SCAN`.
#[derive(Clone, PartialEq, Eq)]
pub struct Scan {
    /// 0, or the cursor of the last reply.
    pub cursor: u64,
    /// `MATCH`
    pub pattern: Option<Pattern>,
    /// `COUNT`: about how many keys to look at.
    pub count: usize,
    /// `TYPE`
    pub kind: Option<Bytes>,
}

/// The arguments of `AUTH`.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// `None` in the form with one argument.
    pub user: Option<Bytes>,
    /// The password.
    pub password: Bytes,
}

/// What a subscription names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    /// One channel.
    Channel,
    /// All channels that match a pattern.
    Pattern,
}

impl Command {
    /// Reads a request. Names of commands and options ignore case.
    ///
    /// # Errors
    /// The reply for the client. The connection stays usable.
    pub fn parse(request: Request) -> Result<Self, CommandError> {
        let mut arguments = Arguments::new(request);
        let parse = keys::parser(arguments.command());
        let parse = parse.or_else(|| connection::parser(arguments.command()));
        let parse = parse.or_else(|| scripts::parser(arguments.command()));
        let command = parse.ok_or_else(|| arguments.unknown_command())?(&mut arguments)?;
        arguments.finish()?;
        Ok(command)
    }
}

/// Reads the arguments of one command.
type Parser = fn(&mut Arguments) -> Parsed;

type Parsed = Result<Command, CommandError>;
