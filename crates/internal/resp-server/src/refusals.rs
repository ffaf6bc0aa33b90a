//! The errors of the port: the reply to each, and what the log and the status say about it.

use keyspace::KeyspaceError;
use replica::keyspace::PortRisk;
use resp::CommandError;

use crate::limits::{COMMAND_BYTES_MAX, REPLY_BYTES_MAX, SUBSCRIPTIONS_MAX};
use crate::scripts::{ScriptError, lacking_global};

/// Why the port does not run a command. `Display` gives the reply. Clients match its beginning.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error("{code} {0}", code = code_of(.0))]
    Keyspace(#[from] KeyspaceError),
    #[error(transparent)]
    Script(#[from] ScriptError),
    #[error("LOADING the key is busy: other commands have held its lock for too long; try again")]
    BusyKey,

    #[error("NOAUTH Authentication required.")]
    NotAuthenticated,
    #[error(
        "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO \
         <proto> AUTH <user> <pass> option can be used"
    )]
    HelloWithoutPassword,
    #[error("WRONGPASS invalid username-password pair or user is disabled.")]
    WrongPassword,
    #[error(
        "ERR AUTH <password> called without any password configured for the default user. Set \
         resp.password_file, or remove the password from the client"
    )]
    NeedlessPassword,

    #[error("ERR MULTI calls can not be nested")]
    NestedMulti,
    #[error("ERR {0} without MULTI")]
    WithoutMulti(&'static str),
    #[error("EXECABORT Transaction discarded because of previous errors.")]
    AbortedTransaction,
    #[error("ERR a transaction has at most {COMMAND_BYTES_MAX} bytes")]
    TransactionTooLarge,
    #[error("ERR Command not allowed inside a transaction")]
    SubscriptionInTransaction,
    #[error(
        "ERR Can't execute this command: only (P)SUBSCRIBE / (P)UNSUBSCRIBE / PING / QUIT / RESET \
         are allowed in this context"
    )]
    OnlySubscriber,
    #[error("ERR a connection has at most {SUBSCRIPTIONS_MAX} subscriptions")]
    TooManySubscriptions,

    #[error("ERR the reply would exceed {REPLY_BYTES_MAX} bytes; use SCAN, or fewer names")]
    ReplyTooLarge,
    #[error(
        "OOM the buffers of all clients together have reached resp.buffers_bytes_max; send less at \
         once, or raise it"
    )]
    BuffersFull,

    #[error(
        "ERR scripts are turned off, and most locks and rate limiters need them; see resp.scripts"
    )]
    ScriptsForbidden,
    #[error(
        "ERR FLUSHDB is forbidden by resp.flushdb; delete single keys, or give the cache a Redis of its own"
    )]
    FlushForbidden,
    #[error("ERR FLUSHDB is refused until the keys have moved; use DEL")]
    FlushDuringMove,
    /// The Redis of a move does not answer, or this node does not know who has the keys.
    #[error("{code} {1}", code = .0.code())]
    Upstream(Effect, String),
    #[error("LOADING {0}")]
    WrongSide(PortRisk),
}

/// What a command without an answer may have done. The reply is never empty, which would sign the
/// user out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Nothing,
    Write,
    /// Unlike other writes, it must not be repeated.
    Addition,
}

impl Effect {
    /// Clients repeat a command after `LOADING`, some also after `TRYAGAIN`, and none after `ERR`. They
    /// also repeat its neighbours, so [`repeats`](crate::repeats) has the last word.
    const fn code(self) -> &'static str {
        match self {
            Self::Nothing => "LOADING",
            Self::Write => "TRYAGAIN",
            Self::Addition => "ERR",
        }
    }

    const fn of(error: &KeyspaceError) -> Option<Self> {
        match error {
            KeyspaceError::NotReady => Some(Self::Nothing),
            KeyspaceError::Unavailable => Some(Self::Write),
            KeyspaceError::Uncertain => Some(Self::Addition),
            KeyspaceError::Full
            | KeyspaceError::WrongType
            | KeyspaceError::NoSuchKey
            | KeyspaceError::TooLarge(_)
            | KeyspaceError::NotAnInteger
            | KeyspaceError::NotAFloat
            | KeyspaceError::Overflow => None,
        }
    }
}

/// What an operator is told about a refusal.
enum Advice {
    /// Nothing: it happens in normal use, or its cause is reported in another way.
    Unreported,
    /// The reply, which names its remedy.
    Reply,
    /// The reply, and this remedy.
    Remedy(&'static str),
}

const CORRECT_THE_CALL: Advice =
    Advice::Remedy("Redis refuses this too, so correct the call in the application");

const USE_REDIS: &str = "give this part of the application a Redis of its own";

impl Refusal {
    /// True if a node or the Redis did not answer.
    pub(crate) const fn is_unavailable(&self) -> bool {
        matches!(self, Self::Upstream(..) | Self::WrongSide(_) | Self::BusyKey)
            || matches!(self, Self::Script(ScriptError::Busy | ScriptError::Interrupted))
            || matches!(self, Self::Keyspace(error) if Effect::of(error).is_some())
    }

    /// Its kind and its message for the log and the status, unless it is not to be reported.
    pub(crate) fn report(&self) -> Option<(String, String)> {
        if let Self::Script(ScriptError::Failed(message)) = self
            && let Some(name) = lacking_global(message)
        {
            let message = format!("a script that needs {name}, which the port lacks: {USE_REDIS}");
            return Some((name.to_owned(), message));
        }
        let reply = if let Self::Upstream(effect, _) = self {
            // The reason may quote Redis, and Redis may quote an argument.
            format!("{} the Redis of the move does not answer", effect.code())
        } else if let Self::Script(ScriptError::Failed(_)) = self {
            // The message of Lua may quote the script or an argument.
            "ERR Error running script".to_owned()
        } else {
            self.to_string()
        };
        let message = match self.advice() {
            Advice::Unreported => return None,
            Advice::Reply => format!("a command with \"{reply}\""),
            Advice::Remedy(remedy) => format!("a command with \"{reply}\": {remedy}"),
        };
        // Errors of one kind differ only in sizes.
        Some((reply.replace(|letter: char| letter.is_ascii_digit(), ""), message))
    }

    const fn advice(&self) -> Advice {
        use Advice::{Remedy, Reply, Unreported};
        match self {
            Self::Command(error) => advice_for_command(error),
            Self::Keyspace(error) => advice_for_key(error),
            Self::Script(error) => advice_for_script(error),
            Self::BusyKey => Remedy("shorten its scripts, or spread the commands over more keys"),
            Self::NotAuthenticated | Self::HelloWithoutPassword => {
                Remedy("give the client the password in resp.password_file")
            }
            Self::WrongPassword => {
                Remedy("give the client the password in resp.password_file, and no user name")
            }
            Self::NestedMulti | Self::WithoutMulti(_) => CORRECT_THE_CALL,
            Self::AbortedTransaction => Unreported,
            Self::TransactionTooLarge => Remedy("split the transaction"),
            Self::SubscriptionInTransaction => Remedy("subscribe outside of MULTI"),
            Self::OnlySubscriber => Remedy("subscribe on a connection of its own"),
            Self::TooManySubscriptions => Remedy("use more connections, or patterns"),
            Self::Upstream(..) => Remedy("if this lasts, see `/health`"),
            Self::NeedlessPassword
            | Self::ReplyTooLarge
            | Self::BuffersFull
            | Self::WrongSide(_)
            | Self::ScriptsForbidden
            | Self::FlushForbidden
            | Self::FlushDuringMove => Reply,
        }
    }
}

const fn advice_for_command(error: &CommandError) -> Advice {
    use Advice::{Remedy, Unreported};
    match error {
        // `of_unknown_command` words these, because their texts may contain a word of the client.
        CommandError::UnknownCommand(_) | CommandError::UnknownSubcommand(..) => Unreported,
        CommandError::MaintenanceNotifications => Unreported,
        CommandError::Arity(_)
        | CommandError::MissingValue(_)
        | CommandError::NotAnInteger
        | CommandError::NotAFloat
        | CommandError::ExpireTime(_)
        | CommandError::KeyCount
        | CommandError::Cursor => CORRECT_THE_CALL,
        CommandError::Syntax => Remedy(
            "check that the store supports this client library, and uses no option that Redis 7.0 \
             lacks",
        ),
        CommandError::Unsupported(_) | CommandError::ScriptTooLong => Remedy(USE_REDIS),
        CommandError::Database => Remedy("choose a database from 0 to 15"),
        CommandError::ProtocolVersion => Remedy("set the client to RESP2 or RESP3"),
        CommandError::NameTooLong => Remedy("shorten the prefix of the keys"),
    }
}

const fn advice_for_script(error: &ScriptError) -> Advice {
    use Advice::{Remedy, Unreported};
    match error {
        // Clients expect this, and send the text.
        ScriptError::Unknown => Unreported,
        ScriptError::Failed(_) => Remedy("the reply to the client has the message of Lua"),
        ScriptError::Limit(_) | ScriptError::ForbiddenCommand => Remedy(USE_REDIS),
        ScriptError::Busy => Remedy("if this lasts, see `/health`, or send fewer scripts"),
        ScriptError::Interrupted => Remedy("if this lasts, see `/health`"),
    }
}

const fn advice_for_key(error: &KeyspaceError) -> Advice {
    use Advice::{Remedy, Reply, Unreported};
    match error {
        // Spring Session expects this when two requests change one id.
        KeyspaceError::NoSuchKey => Unreported,
        KeyspaceError::NotReady => {
            Remedy("if this lasts, see `/health`; for patient clients, raise resp.wait_max")
        }
        KeyspaceError::Unavailable | KeyspaceError::Uncertain => {
            Remedy("the write may have taken effect; if this lasts, see `/health`")
        }
        KeyspaceError::WrongType => Remedy("give each store a prefix or a database of its own"),
        KeyspaceError::TooLarge(_) => {
            Remedy("if the data cannot fit, give this part of the application a Redis of its own")
        }
        KeyspaceError::NotAnInteger | KeyspaceError::NotAFloat | KeyspaceError::Overflow => {
            CORRECT_THE_CALL
        }
        KeyspaceError::Full => Reply,
    }
}

/// The first word of the reply.
fn code_of(error: &KeyspaceError) -> &'static str {
    match Effect::of(error) {
        Some(effect) => effect.code(),
        None if *error == KeyspaceError::Full => "OOM",
        None if *error == KeyspaceError::WrongType => "WRONGTYPE",
        None => "ERR",
    }
}

/// The commands of Redis. Only these become labels and log lines: any other word may be a session id
/// or a password that was typed in the wrong place.
const REDIS_COMMANDS: &str = "\
    acl append asking auth bgrewriteaof bgsave bitcount bitfield bitop bitpos blmove blmpop \
    blpop brpop brpoplpush bzmpop bzpopmax bzpopmin client cluster command config copy dbsize \
    debug decr decrby del delex delifeq discard dump echo eval evalsha exec exists expire \
    expireat expiretime failover fcall flushall flushdb function geoadd geodist geohash geopos \
    georadius georadiusbymember geosearch geosearchstore get getbit getdel getex getrange getset \
    hdel hello hexists hexpire hget hgetall hgetdel hgetex hincrby hincrbyfloat hkeys hlen hmget \
    hmset hpersist hpexpire hrandfield hscan hset hsetex hsetnx hstrlen httl hvals incr incrby \
    incrbyfloat info keys lastsave latency lcs lindex linsert llen lmove lmpop lolwut lpop lpos \
    lpush lpushx lrange lrem lset ltrim memory mget migrate module monitor move mset msetnx \
    multi object persist pexpire pexpireat pexpiretime pfadd pfcount pfdebug pfmerge pfselftest \
    ping psetex psubscribe psync pttl publish pubsub punsubscribe quit randomkey readonly \
    readwrite rename renamenx replconf replicaof reset restore role rpop rpoplpush rpush rpushx \
    sadd save scan scard script sdiff sdiffstore select sentinel set setbit setex setnx setrange \
    shutdown sinter sintercard sinterstore sismember slaveof slowlog smembers smismember smove \
    sort spop spublish srandmember srem sscan ssubscribe strlen subscribe substr sunion \
    sunionstore sunsubscribe swapdb sync time touch ttl type unlink unsubscribe unwatch wait \
    watch xack xadd xautoclaim xclaim xdel xgroup xinfo xlen xpending xrange xread xreadgroup \
    xrevrange xsetid xtrim zadd zcard zcount zdiff zdiffstore zincrby zinter zintercard \
    zinterstore zlexcount zmpop zmscore zpopmax zpopmin zrandmember zrange zrangebylex \
    zrangebyscore zrangestore zrank zrem zremrangebylex zremrangebyrank zremrangebyscore \
    zrevrange zrevrangebylex zrevrangebyscore zrevrank zscan zscore zunion zunionstore";

/// StackExchange.Redis sends these at each connection, and a single Redis refuses them too.
const PROBES: [&str; 2] = ["cluster", "sentinel"];

/// The name, if Redis has such a command.
pub(crate) fn redis_command(name: &str) -> Option<&'static str> {
    REDIS_COMMANDS.split_whitespace().find(|known| *known == name)
}

/// The message for a command that the port lacks, wholly or in this form.
pub(crate) fn of_unknown_command(label: &str) -> Option<String> {
    match label {
        _ if PROBES.contains(&label) => None,
        _ => Some(format!(
            "a command that it does not have ({label}): it serves sessions and what guards them; \
             give caches and queues a Redis of their own"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_find_the_replies_that_they_match() {
        for (error, reply) in [
            (KeyspaceError::NoSuchKey, "ERR no such key"),
            (KeyspaceError::NotReady, "LOADING "),
            (KeyspaceError::Unavailable, "TRYAGAIN "),
            (KeyspaceError::Uncertain, "ERR "),
            (KeyspaceError::Full, "OOM "),
            (KeyspaceError::WrongType, "WRONGTYPE Operation against a key holding the wrong kind"),
        ] {
            assert!(Refusal::from(error).to_string().starts_with(reply), "{reply}");
        }
    }

    #[test]
    fn a_report_has_no_word_of_a_client_or_of_the_redis() {
        assert_eq!(Refusal::from(CommandError::UnknownCommand("secret".into())).report(), None);
        let failure = Refusal::from(ScriptError::Failed("secret".into()));
        assert!(!format!("{:?}", failure.report().unwrap()).contains("secret"));
        let refusal = Refusal::Upstream(Effect::Write, "secret".into());
        assert_eq!(refusal.to_string(), "TRYAGAIN secret");
        assert!(!format!("{:?}", refusal.report().unwrap()).contains("secret"));
    }
}
