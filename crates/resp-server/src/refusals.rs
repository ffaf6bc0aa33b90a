//! What the log and the status say about each error of the port: its kind, and its remedy.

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

/// Beginnings of errors that are no refusal, or that are reported in another way.
const UNREPORTED: [&str; 8] = [
    // Spring Session expects this when two requests change one id.
    "ERR no such key",
    "ERR Unsupported option: this port has no maintenance notifications",
    // The cause was reported.
    "EXECABORT",
    "ERR Protocol error",
    // `of_unknown_command` words these, because their texts may contain a word of the client.
    "ERR unknown command",
    "ERR unknown subcommand",
    "ERR unknown script",
    "NOSCRIPT",
];

const CORRECT_THE_CALL: &str = "Redis refuses this too, so correct the call in the application";

/// Beginnings of errors that name no remedy themselves. Each row is one kind.
const REMEDIES: [(&str, &str); 20] = [
    ("LOADING", "if this lasts, see `/health`; for patient clients, raise resp.wait_max"),
    ("TRYAGAIN", "the write may have taken effect; if this lasts, see `/health`"),
    ("NOAUTH", "give the client the password in resp.password_file"),
    ("WRONGPASS", "give the client the password in resp.password_file, and no user name"),
    ("NOPROTO", "set the client to RESP2 or RESP3"),
    ("WRONGTYPE", "give each store a prefix or a database of its own"),
    ("ERR DB index", "choose a database from 0 to 15"),
    ("ERR a name or pattern", "shorten the prefix of the keys"),
    ("ERR a connection has", "use more connections, or patterns"),
    ("ERR a transaction has", "split the transaction"),
    ("ERR Command not allowed", "subscribe outside of MULTI"),
    ("ERR Can't execute", "subscribe on a connection of its own"),
    ("ERR syntax error", "check the options; the port has those of Redis 7.0"),
    ("ERR wrong number", CORRECT_THE_CALL),
    ("ERR value is not", CORRECT_THE_CALL),
    ("ERR increment", CORRECT_THE_CALL),
    ("ERR invalid", CORRECT_THE_CALL),
    ("ERR MULTI", CORRECT_THE_CALL),
    ("ERR EXEC", CORRECT_THE_CALL),
    ("ERR DISCARD", CORRECT_THE_CALL),
];

/// For an error that has no row above, and names no remedy after a semicolon.
const OTHER_REMEDY: &str = "give this part of the application a Redis of its own";

/// The name, if Redis has such a command.
pub(crate) fn redis_command(name: &str) -> Option<&'static str> {
    REDIS_COMMANDS.split_whitespace().find(|known| *known == name)
}

/// The message for a command that the port lacks, wholly or in this form.
pub(crate) fn of_unknown_command(label: &str) -> Option<String> {
    match label {
        _ if PROBES.contains(&label) => None,
        "eval" | "evalsha" => Some(format!(
            "a Lua script that it does not know ({label}): it runs only those of common stores and \
             locks; {OTHER_REMEDY}"
        )),
        _ => Some(format!(
            "a command that it does not have ({label}): it serves sessions and what guards them; \
             give caches and queues a Redis of their own"
        )),
    }
}

/// The kind of an error and its message, unless it is not to be reported.
pub(crate) fn of_error(text: &str) -> Option<(String, String)> {
    if UNREPORTED.iter().any(|start| text.starts_with(start)) {
        return None;
    }
    let message = format!("a command with \"{text}\"");
    if let Some((start, remedy)) = REMEDIES.iter().find(|(start, _)| text.starts_with(start)) {
        return Some(((*start).to_owned(), format!("{message}: {remedy}")));
    }
    // Errors of one kind differ only in sizes.
    let kind = text.replace(|letter: char| letter.is_ascii_digit(), "");
    Some((kind, if text.contains(';') { message } else { format!("{message}: {OTHER_REMEDY}") }))
}
