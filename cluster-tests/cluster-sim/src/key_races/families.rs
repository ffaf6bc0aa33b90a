//! The commands that race with each other.
//!
//! The reference names what no family has: a read that also sets the expiry beside a plain write, a
//! plain write of another kind, and two plain creations whose expiries would have to mix.

/// `; ` separates the steps of a pipeline, and `, ` the commands of a transaction or script. `@` is
/// the key, `#` a digit, `$` a new member, `^` a distant time, and `!` the end of the race. A
/// pipeline that begins with `> ` is sent just after that time. With `< `, it gets its turn at
/// about that time.
pub(super) struct Family {
    pub(super) name: &'static str,
    pub(super) has_plain_writes: bool,
    /// One of these runs before the race.
    first: &'static [&'static str],
    rivals: &'static [&'static str],
    /// Reads the final value.
    pub(super) last: &'static str,
}

/// What takes effect at one instant.
#[derive(Clone)]
pub(super) enum Step {
    Single(String),
    Transaction(Vec<String>),
    Script(Vec<String>),
}

const STRING: &str = "GET @; PEXPIRETIME @";
const HASH: &str = "HGETALL @; PEXPIRETIME @";
const SORTED_SET: &str = "ZRANGE @ 0 -1 WITHSCORES; PEXPIRETIME @";

pub(super) static FAMILIES: [Family; 19] = [
    Family {
        name: "strings",
        has_plain_writes: false,
        first: &["DEL @", "SET @ #", "SET @ # PXAT ^"],
        rivals: &[
            "DEL @",
            "GETDEL @",
            "GETSET @ #",
            "APPEND @ #",
            "INCRBY @ #; GET @",
            "PERSIST @",
            "PEXPIREAT @ ^ NX",
            "PEXPIREAT @ ^ GT",
            "REWRITE @",
            "MULTI GET @, SET @ # PXAT ^",
            "MULTI GET @, PEXPIRETIME @",
            "MULTI SET @ #, APPEND @ #",
            "EVAL DEL @, INCRBY @ #, PEXPIREAT @ ^",
        ],
        last: STRING,
    },
    Family {
        name: "counters",
        has_plain_writes: false,
        first: &["DEL @", "SET @ 10#", "SET @ 10# PXAT ^"],
        rivals: &[
            "INCRBY @ 1",
            "INCRBY @ 1; INCRBY @ 1",
            "MULTI INCRBY @ 1, PEXPIREAT @ ^",
            "MULTI SET @ 0 NX PXAT ^, INCRBY @ 1",
            "EVAL INCRBY @ 1, INCRBY @ 1",
        ],
        last: STRING,
    },
    Family {
        name: "locks",
        has_plain_writes: true,
        first: &["SET @ 1 PXAT !"],
        rivals: &["SET @ # NX PXAT ^", "> SET @ 2 NX", "RENEW @ 1 ^", "RELEASE @ 1", "DEL @"],
        last: STRING,
    },
    Family {
        name: "renewed locks",
        has_plain_writes: true,
        first: &["SET @ 1 PXAT !"],
        rivals: &["< RENEW @ 1 ^", "> SET @ 2 NX PXAT ^"],
        last: STRING,
    },
    Family {
        name: "plain strings",
        has_plain_writes: true,
        first: &["DEL @", "SET @ #", "SET @ # PXAT ^"],
        rivals: &["DEL @", "SET @ #", "SET @ # PXAT ^; GET @", "SET @ # XX PXAT ^"],
        last: STRING,
    },
    Family {
        name: "plain expiries",
        has_plain_writes: true,
        first: &["SET @ #", "SET @ # PXAT ^"],
        rivals: &["SET @ # KEEPTTL", "SET @ # PXAT ^", "PEXPIREAT @ ^"],
        last: STRING,
    },
    Family {
        name: "strings and plain writes",
        has_plain_writes: true,
        first: &["DEL @", "SET @ #", "SET @ # PXAT ^"],
        rivals: &[
            "SET @ #",
            "> SET @ # PXAT ^",
            "GETDEL @",
            "GETSET @ #",
            "APPEND @ #",
            "INCRBY @ 10",
            "REWRITE @",
        ],
        last: STRING,
    },
    Family {
        name: "new strings",
        has_plain_writes: true,
        first: &["DEL @"],
        rivals: &["SET @ 1 PXAT ^", "SET @ 2 NX", "> SET @ 3 NX", "INCRBY @ 10"],
        last: STRING,
    },
    Family {
        name: "expiries and plain writes",
        has_plain_writes: true,
        first: &["SET @ #", "SET @ # PXAT ^"],
        rivals: &[
            "SET @ #",
            "> PEXPIREAT @ ^",
            "PEXPIREAT @ ^ NX",
            "PEXPIREAT @ ^ XX",
            "PEXPIREAT @ ^ GT",
            "PERSIST @",
        ],
        last: STRING,
    },
    Family {
        name: "saved strings",
        has_plain_writes: true,
        first: &["DEL @", "SET @ # PXAT ^"],
        rivals: &["MULTI SET @ #, PEXPIREAT @ ^", "SET @ #", "DEL @"],
        last: STRING,
    },
    Family {
        name: "hashes",
        has_plain_writes: false,
        first: &["DEL @", "HSET @ 1 # 2 #", "HSET @ 1 # 2 #; PEXPIREAT @ ^"],
        rivals: &[
            "EXISTS @",
            "DEL @",
            "HDEL @ #",
            "HINCRBY @ # #",
            "MULTI DEL @, HSET @ # # # #, PEXPIREAT @ ^",
            "MULTI HSET @ # #, HDEL @ #",
            "MULTI HSET @ 1 #, HSET @ 2 #",
            "EVAL DEL @, HSET @ # # # #",
        ],
        last: HASH,
    },
    Family {
        name: "plain hashes",
        has_plain_writes: true,
        first: &["DEL @", "HSET @ 1 # 2 #", "HSET @ 1 # 2 #; PEXPIREAT @ ^"],
        rivals: &["DEL @", "HSET @ # #", "HSET @ # # # #; HGETALL @"],
        last: HASH,
    },
    Family {
        name: "hashes and plain writes",
        has_plain_writes: true,
        first: &["DEL @", "HSET @ 1 # 2 #"],
        rivals: &[
            "HSET @ # #",
            "> HSET @ 1 # 2 #",
            "HDEL @ # #",
            "HINCRBY @ # #",
            "MULTI DEL @, HSET @ # # # #",
        ],
        last: HASH,
    },
    Family {
        name: "saved hashes",
        has_plain_writes: true,
        first: &["HSET @ 1 # 2 #", "HSET @ 1 # 2 #; PEXPIREAT @ ^"],
        rivals: &[
            "MULTI HMSET @ 1 #, PEXPIREAT @ ^",
            "MULTI HGETALL @, PEXPIRETIME @",
            "PEXPIREAT @ ^",
        ],
        last: HASH,
    },
    Family {
        name: "sets",
        has_plain_writes: false,
        first: &["DEL @", "SADD @ 1 2"],
        rivals: &[
            "DEL @",
            "SADD @ # #",
            "SADD @ $; SMEMBERS @",
            "SREM @ #",
            "MULTI SREM @ #, SADD @ #",
            "EVAL SADD @ #, PEXPIREAT @ ^, SMEMBERS @",
        ],
        last: "SMEMBERS @; PEXPIRETIME @",
    },
    Family {
        name: "sorted sets",
        has_plain_writes: false,
        first: &["ZADD @ 1 1 2 2"],
        rivals: &[
            "ZADD @ XX CH # 1",
            "ZADD @ NX CH # #",
            "ZADD @ GT CH # #",
            "ZADD @ CH # #",
            "ZREM @ 1",
            "ZREMRANGEBYSCORE @ 0 #",
            "MULTI ZREM @ #, ZADD @ # #",
        ],
        last: SORTED_SET,
    },
    Family {
        name: "scores and plain writes",
        has_plain_writes: true,
        first: &["ZADD @ 2 1"],
        rivals: &["> ZADD @ # 1", "ZADD @ XX CH # 1", "ZADD @ GT CH # 1"],
        last: SORTED_SET,
    },
    Family {
        name: "windows",
        has_plain_writes: false,
        first: &["DEL @", "ZADD @ 1 1"],
        rivals: &["ZADD @ # $", "ZADD @ # $; ZCARD @", "EVAL ZADD @ # $, PEXPIREAT @ ^"],
        last: SORTED_SET,
    },
    Family {
        name: "kinds",
        has_plain_writes: false,
        first: &["DEL @"],
        rivals: &["DEL @", "INCRBY @ #", "HINCRBY @ # #", "SADD @ #", "ZADD @ # $"],
        last: "TYPE @",
    },
];

impl Family {
    pub(super) fn draw_first(&self) -> &'static str {
        self.first[fastrand::usize(..self.first.len())]
    }

    /// Most faults need two certain commands, and any third one may hide them. So half of the races
    /// have only two kinds of rival.
    pub(super) fn draw_rivals(&self) -> Vec<&'static str> {
        let mut kinds = self.rivals.to_vec();
        fastrand::shuffle(&mut kinds);
        if fastrand::bool() {
            kinds.truncate(2);
        }
        kinds.into_iter().cycle().take(fastrand::usize(2..=5)).collect()
    }
}

impl Step {
    /// The steps of a pipeline, with all placeholders filled in but that of the key.
    pub(super) fn draw(pipeline: &str, end_ms: u128) -> Vec<Self> {
        let mut filled = String::new();
        for letter in pipeline.chars() {
            filled += &match letter {
                '#' => fastrand::u8(1..=3).to_string(),
                '$' => fastrand::u32(100_000_000..1_000_000_000).to_string(),
                '^' => format!("400000000{}000", fastrand::u8(1..=9)),
                '!' => end_ms.to_string(),
                other => other.to_string(),
            };
        }
        let commands = |list: &str| list.split(", ").map(str::to_owned).collect();
        let step = |text: &str| match text.split_once(' ') {
            Some(("MULTI", list)) => Self::Transaction(commands(list)),
            Some(("EVAL", list)) => Self::Script(commands(list)),
            Some(_) | None => Self::Single(text.to_owned()),
        };
        filled.split("; ").map(step).collect()
    }

    /// The commands as a [`Request`](crate::port::Request) has them.
    pub(super) fn text(&self) -> String {
        const IS_HOLDER: &str = "if_redis.call('GET',KEYS[1])~=ARGV[1]_then_return_0_end";
        match self {
            Self::Transaction(commands) => format!("MULTI; {}; EXEC", commands.join("; ")),
            Self::Script(commands) => {
                let call = |it: &String| format!("redis.call('{}')", it.replace(' ', "','"));
                let calls = Vec::from_iter(commands.iter().map(call)).join(",");
                format!("EVAL return_{{{}}} 1 @", calls.replace("'@'", "KEYS[1]"))
            }
            // These three scripts decide by what they read. The first two are those of a lock.
            Self::Single(command) => match command.split_once(' ') {
                Some(("RENEW", rest)) => format!(
                    "EVAL {IS_HOLDER}_redis.call('PEXPIREAT',KEYS[1],ARGV[2])_return_1 1 {rest}"
                ),
                Some(("RELEASE", rest)) => {
                    format!("EVAL {IS_HOLDER}_return_redis.call('DEL',KEYS[1]) 1 {rest}")
                }
                Some(("REWRITE", rest)) => format!(
                    "EVAL local_n=(redis.call('GET',KEYS[1])or_0)+1_\
                     redis.call('SET',KEYS[1],n)_return_n 1 {rest}"
                ),
                Some(_) | None => command.clone(),
            },
        }
    }
}
