//! Recognises the Lua scripts of common stores and locks by their SHA-1, and reads their arguments.
//!
//! There is no interpreter. Redis runs a script atomically, which an interpreter could not do across
//! nodes. So each script becomes a command that keeps the script's promise in its own way.

use std::fmt::Write as _;

use bytes::Bytes;
use sha1::{Digest as _, Sha1};

use super::arguments::{Arguments, integer};
use super::{
    Command, CommandError, Condition, Expiry, KeyCommand, KeyspaceCommand, Parser, SetExpiry,
};

/// What a known script does with its key. A lock is a string that holds the token of its owner.
#[derive(Clone, PartialEq, Eq)]
pub enum Script {
    /// Takes a lock that is free, or whose value begins with the same token.
    Obtain {
        /// The token, then any other data.
        value: Bytes,
        /// The length of the token.
        token_bytes: usize,
        /// When the lock expires.
        expiry: Expiry,
    },
    /// Changes the expiry of a lock that has this token.
    Renew(Bytes, SetExpiry, ReplyStyle),
    /// Changes the expiry of a lock that has this token and an expiry.
    Extend {
        /// The token.
        token: Bytes,
        /// The new time to live, or what is added to it.
        time_ms: i64,
        /// True if the time is added.
        is_added: bool,
    },
    /// Deletes a lock that has this token.
    Release(Bytes, ReplyStyle),
    /// The remaining milliseconds of a lock that has this token.
    TimeToLive(Bytes, ReplyStyle),
    /// A step for the holder of this token in a lock that readers can share.
    SharedLock(Bytes, LockStep),
    /// Writes fields of a hash, then its expiry if there is one.
    SaveHash(Vec<(Bytes, Bytes)>, Option<Expiry>),
    /// Asks whether scripts can read the clock.
    ProbeClock,
}

/// How a script reports its result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyStyle {
    /// 1 for success, and another number for a failure.
    Number,
    /// `OK` for success, and null for a failure.
    Status,
}

/// What the holder of a token does with a lock that readers can share. Times are milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockStep {
    /// Takes it alone.
    Write(u64),
    /// Takes it beside other readers.
    Read(u64),
    /// Keeps it for this long from now.
    Renew(u64),
    /// Gives it up.
    Release,
    /// Asks whether it still holds it.
    Check,
}

type Parsed = Result<Command, CommandError>;

/// Reads `ARGV`.
type ScriptParser = fn(&mut Arguments) -> Result<KeyCommand, CommandError>;

pub(super) fn parser(command: &[u8]) -> Option<Parser> {
    let parser: Parser = match command {
        b"eval" => |it| {
            let digest = digest(&it.required()?);
            call(known(digest.as_bytes()).ok_or(CommandError::UnknownScript(digest))?, it)
        },
        b"evalsha" => |it| call(known(&it.required()?).ok_or(CommandError::UnknownScriptHash)?, it),
        b"script" => script,
        _ => return None,
    };
    Some(parser)
}

/// The known scripts. `sha1sum` of a script's exact text gives its entry.
fn known(digest: &[u8]) -> Option<ScriptParser> {
    use KeyCommand::Script as Run;
    use ReplyStyle::{Number, Status};
    let digest: [u8; 40] = digest.try_into().ok()?;
    let parser: ScriptParser = match &digest.to_ascii_lowercase()[..] {
        // The release of a lock: phpredis; Laravel 6 to 13; bsm/redislock 0.7 to 0.9; redis-py.
        b"b70c2384248f88e6b75b9f89241a180f856ad852"
        | b"647c65a442733a1aa440f99908d249d13b4d6c4a"
        | b"cf0e94b2e9ffc7e04395cf88f7583fc309985910"
        | b"c3f8721cbb97f72bc19e972846bd7aaf91901658" => {
            |it| Ok(Run(Script::Release(it.required()?, Number)))
        }

        // Laravel: `add` of the cache; `refresh` of a lock, since 13.16.
        b"a08c9c69b7c07ae2485190873b90d128a23e502d" => add,
        b"d5f94f1848f0c54fff99d99dbc4d54184a157c02" => {
            |it| renew_or(it, seconds, SetExpiry::Remove)
        }

        // bsm/redislock, which oauth2-proxy uses: `Obtain` of 0.9.4 and of 0.10.
        b"80a1b5f2cfccec3b7119ba7721d2127682b691a7"
        | b"eb0c00d98f6f33b4262419a509002884540f30be" => obtain,
        // `Refresh` and `TTL` of 0.7 to 0.9.
        b"a7aba3bc5d6e99b3003da8b9d80a63b9f4092ecf" => |it| renew(it, Number),
        b"6484da7d58920897fdc22b7f9afd1a3d47524ea8" => {
            |it| Ok(Run(Script::TimeToLive(it.required()?, Number)))
        }
        // `Refresh`, `TTL` and `Release` of 0.10.
        b"5a22d7e8431313862816d4416b5e46dd70fc340d" => |it| renew(it, Status),
        b"66e1084c2d842a7e8c271925aae90219fac4e129" => {
            |it| Ok(Run(Script::TimeToLive(it.required()?, Status)))
        }
        b"9470c810040e272ee6c579d8d4331aaf6332a7b1" => {
            |it| Ok(Run(Script::Release(it.required()?, Status)))
        }

        // redis-py: `extend` and `reacquire`, of 4.0 to 8.1 and of 8.2.
        b"a4e8783852e6b949f9ef3a97212805108459a890"
        | b"f335028e570b0f7f958d558097d9857b8dd9b09b" => extend,
        b"1cac51482acf5858da00f6d685d68f886cd6b6b2"
        | b"86adac77e1e4eac7090cbbe12386ad98a2b4124c" => {
            |it| renew_or(it, milliseconds, SetExpiry::Keep)
        }

        // Symfony's lock, since 5.2. Its probe chooses between two forms of most scripts: with the
        // server's clock, and with the client's.
        b"c481d49b4a48e48a9eeacd5d51655b5fcbb19925" => |_| Ok(Run(Script::ProbeClock)),
        b"6fdee501a3714553b74c0d67687b921b90b05d18"
        | b"abdbb1413a25737fc4cfb9cf79ace1a22dad6ab3" => |it| timed_step(it, LockStep::Write),
        b"b5745b5be27d9033eb5d3eb254df2faf502b88df"
        | b"dee54f77398d3c6d122b4111f3af8ccf1a93ac93" => |it| timed_step(it, LockStep::Read),
        b"63be12a3515941092212f15c08327d60916de9fa"
        | b"fe7bee082a8220c6b621ace999a1ab57c4ab5145" => |it| timed_step(it, LockStep::Renew),
        b"3b6bdbbe16f821f49177b16c7707f331f015a779"
        | b"e27f94ac94f5d96f23f2e8697462233b6349a566" => |it| {
            let [_client_time, token] = it.exactly()?;
            Ok(Run(Script::SharedLock(token, LockStep::Check)))
        },
        b"a70f7f5087a0cb2c2c9ca50d1f64e234c2628f0c" => {
            |it| Ok(Run(Script::SharedLock(it.required()?, LockStep::Release)))
        }

        // ASP.NET's RedisCache up to 8.0.3: with HSET and with HMSET, each built with LF and CRLF.
        b"241ff9be272d2cc7ea3ff7a9c556b75e143d4c26"
        | b"3915ee22fda531a1d5661f2523d0443fd35ff0a4"
        | b"19d6145c6bb04ad20392ffe92c1a0d333ed7564e"
        | b"2cf3a5ca51adf9b3b3500002e73e176dc3c54e26" => save_cache_entry,
        _ => return None,
    };
    Some(parser)
}

/// The name that Redis gives a script.
fn digest(text: &[u8]) -> String {
    let mut digest = String::new();
    for byte in Sha1::digest(text) {
        // Writing to a string cannot fail.
        let _ = write!(digest, "{byte:02x}");
    }
    digest
}

fn call(parser: ScriptParser, arguments: &mut Arguments) -> Parsed {
    if integer(&arguments.required()?)? != 1 {
        return Err(CommandError::Unsupported("scripts for several keys or none"));
    }
    Ok(Command::Key(arguments.name()?, parser(arguments)?))
}

/// `SCRIPT`. The known scripts are always loaded.
fn script(arguments: &mut Arguments) -> Parsed {
    let subcommand = arguments.subcommand()?;
    Ok(Command::Keyspace(match subcommand.as_bytes() {
        b"load" => {
            let digest = digest(&arguments.required()?);
            if known(digest.as_bytes()).is_none() {
                return Err(CommandError::UnknownScript(digest));
            }
            KeyspaceCommand::ScriptLoad(digest)
        }
        b"exists" => {
            let digests = arguments.values()?;
            KeyspaceCommand::ScriptExists(digests.iter().map(|it| known(it).is_some()).collect())
        }
        _ => return Err(CommandError::UnknownSubcommand("script", subcommand.printable())),
    }))
}

fn add(arguments: &mut Arguments) -> Result<KeyCommand, CommandError> {
    let [value, time] = arguments.exactly()?;
    let expiry = Expiry::After(positive(seconds(&time)?, arguments)?);
    Ok(KeyCommand::Set(value, Condition::IfAbsent, SetExpiry::Replace(expiry)))
}

fn obtain(arguments: &mut Arguments) -> Result<KeyCommand, CommandError> {
    let [value, token_bytes, time] = arguments.exactly()?;
    // An empty token would match every lock.
    let token_bytes = usize::try_from(integer(&token_bytes)?).ok();
    let token_bytes = token_bytes.filter(|bytes| (1..=value.len()).contains(bytes));
    let token_bytes = token_bytes.ok_or(CommandError::NotAnInteger)?;
    let expiry = Expiry::After(positive(milliseconds(&time)?, arguments)?);
    Ok(KeyCommand::Script(Script::Obtain { value, token_bytes, expiry }))
}

fn renew(arguments: &mut Arguments, style: ReplyStyle) -> Result<KeyCommand, CommandError> {
    let [token, time] = arguments.exactly()?;
    let expiry = SetExpiry::Replace(Expiry::After(milliseconds(&time)?));
    Ok(KeyCommand::Script(Script::Renew(token, expiry, style)))
}

/// `otherwise` applies to a time that is not positive.
fn renew_or(
    arguments: &mut Arguments,
    unit: fn(&[u8]) -> Result<i64, CommandError>,
    otherwise: SetExpiry,
) -> Result<KeyCommand, CommandError> {
    let [token, time] = arguments.exactly()?;
    let expiry = match unit(&time)? {
        ..=0 => otherwise,
        time_ms => SetExpiry::Replace(Expiry::After(time_ms)),
    };
    Ok(KeyCommand::Script(Script::Renew(token, expiry, ReplyStyle::Number)))
}

fn extend(arguments: &mut Arguments) -> Result<KeyCommand, CommandError> {
    let [token, time, replaces] = arguments.exactly()?;
    let time_ms = milliseconds(&time)?;
    Ok(KeyCommand::Script(Script::Extend { token, time_ms, is_added: replaces == "0" }))
}

fn timed_step(
    arguments: &mut Arguments,
    step: fn(u64) -> LockStep,
) -> Result<KeyCommand, CommandError> {
    let [_client_time, token, time] = arguments.exactly()?;
    let time_ms = positive(milliseconds(&time)?, arguments)?.unsigned_abs();
    Ok(KeyCommand::Script(Script::SharedLock(token, step(time_ms))))
}

fn save_cache_entry(arguments: &mut Arguments) -> Result<KeyCommand, CommandError> {
    let [absolute, sliding, time, data] = arguments.exactly()?;
    let expiry = if time == "-1" { None } else { Some(Expiry::After(seconds(&time)?)) };
    let fields =
        vec![("absexp".into(), absolute), ("sldexp".into(), sliding), ("data".into(), data)];
    Ok(KeyCommand::Script(Script::SaveHash(fields, expiry)))
}

/// Reads seconds, and returns milliseconds.
fn seconds(time: &[u8]) -> Result<i64, CommandError> {
    integer(time)?.checked_mul(1_000).ok_or(CommandError::NotAnInteger)
}

fn milliseconds(time: &[u8]) -> Result<i64, CommandError> {
    integer(time)
}

fn positive(time_ms: i64, arguments: &Arguments) -> Result<i64, CommandError> {
    if time_ms > 0 { Ok(time_ms) } else { Err(CommandError::ExpireTime(arguments.command_name())) }
}
