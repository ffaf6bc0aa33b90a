//! Reads the commands for keys.

use bytes::Bytes;

use super::arguments::{Arguments, integer, name};
use super::{
    Command, CommandError, Condition, ExpireIf, Expiry, KeyCommand, KeyspaceCommand, Parsed,
    Parser, Scan, SetExpiry, TimeUnit,
};
use crate::Pattern;
use TimeUnit::{Milliseconds, Seconds};

/// The `COUNT` of a `SCAN` without that option, as in Redis.
const SCAN_COUNT: usize = 10;

/// Relative times are added to the clock. Redis refuses a sum that overflows; this margin stands
/// for the clock, which this crate does not know.
const AFTER_MS_MAX: i64 = i64::MAX - (1 << 42);

pub(super) fn parser(command: &[u8]) -> Option<Parser> {
    use Command::{Key, Keyspace};
    use KeyCommand as One;
    use KeyspaceCommand as Many;
    let parser: Parser = match command {
        b"get" => |it| Ok(Key(it.name()?, One::Get)),
        b"strlen" => |it| Ok(Key(it.name()?, One::Length)),
        b"mget" => |it| Ok(Keyspace(Many::Get(it.names()?))),
        b"set" => set,
        b"setex" => |it| set_with_expiry(it, Seconds),
        b"psetex" => |it| set_with_expiry(it, Milliseconds),
        b"getset" => |it| {
            let set = |value| One::GetAndSet(value, Condition::Always, SetExpiry::Remove);
            Ok(Key(it.name()?, set(it.required()?)))
        },
        b"getex" => get_and_expire,
        b"getdel" => |it| Ok(Key(it.name()?, One::GetAndDelete)),
        b"setnx" => |it| Ok(Key(it.name()?, One::SetIfAbsent(it.required()?))),
        b"append" => |it| Ok(Key(it.name()?, One::Append(it.required()?))),

        b"del" | b"unlink" => |it| one_or_many(it, One::Delete, Many::Delete),
        b"exists" => |it| one_or_many(it, One::Exists, Many::Exists),
        b"type" => |it| Ok(Key(it.name()?, One::Type)),
        b"expire" => |it| expire(it, Seconds, Expiry::After),
        b"pexpire" => |it| expire(it, Milliseconds, Expiry::After),
        b"expireat" => |it| expire(it, Seconds, Expiry::At),
        b"pexpireat" => |it| expire(it, Milliseconds, Expiry::At),
        b"persist" => |it| Ok(Key(it.name()?, One::Persist)),
        b"ttl" => |it| Ok(Key(it.name()?, One::TimeToLive(Seconds))),
        b"pttl" => |it| Ok(Key(it.name()?, One::TimeToLive(Milliseconds))),
        b"expiretime" => |it| Ok(Key(it.name()?, One::ExpireTime(Seconds))),
        b"pexpiretime" => |it| Ok(Key(it.name()?, One::ExpireTime(Milliseconds))),
        b"rename" => |it| Ok(Keyspace(Many::Rename(it.name()?, it.name()?))),
        b"renamenx" => |it| Ok(Keyspace(Many::RenameIfAbsent(it.name()?, it.name()?))),
        b"keys" => |it| Ok(Keyspace(Many::Keys(Pattern::new(it.name()?)))),
        b"scan" => scan,
        b"dbsize" => |_| Ok(Keyspace(Many::Size)),
        b"flushdb" => clear,
        b"publish" => |it| Ok(Keyspace(Many::Publish(it.name()?, it.required()?))),

        b"hset" => |it| Ok(Key(it.name()?, One::HashSet(it.pairs()?))),
        b"hmset" => |it| Ok(Key(it.name()?, One::HashSetMany(it.pairs()?))),
        b"hget" => |it| Ok(Key(it.name()?, One::HashGet(it.required()?))),
        b"hmget" => |it| Ok(Key(it.name()?, One::HashGetMany(it.values()?))),
        b"hgetall" => |it| Ok(Key(it.name()?, One::HashGetAll)),
        b"hkeys" => |it| Ok(Key(it.name()?, One::HashFields)),
        b"hvals" => |it| Ok(Key(it.name()?, One::HashValues)),
        b"hlen" => |it| Ok(Key(it.name()?, One::HashLength)),
        b"hexists" => |it| Ok(Key(it.name()?, One::HashContains(it.required()?))),
        b"hdel" => |it| Ok(Key(it.name()?, One::HashRemove(it.values()?))),

        b"sadd" => |it| Ok(Key(it.name()?, One::SetAdd(it.values()?))),
        b"srem" => |it| Ok(Key(it.name()?, One::SetRemove(it.values()?))),
        b"smembers" => |it| Ok(Key(it.name()?, One::SetMembers)),
        b"sismember" => |it| Ok(Key(it.name()?, One::SetContains(it.required()?))),
        b"scard" => |it| Ok(Key(it.name()?, One::SetLength)),

        b"incr" => |it| Ok(Key(it.name()?, One::AddInteger(None, 1))),
        b"decr" => |it| Ok(Key(it.name()?, One::AddInteger(None, -1))),
        b"incrby" => |it| add_integer(it, Some),
        b"decrby" => |it| add_integer(it, i64::checked_neg),
        b"incrbyfloat" => |it| Ok(Key(it.name()?, One::AddDecimal(None, it.required()?))),
        b"hincrby" => |it| {
            let [key, field, amount] = it.exactly()?;
            Ok(Key(name(key)?, One::AddInteger(Some(field), integer(&amount)?)))
        },
        b"hincrbyfloat" => {
            |it| Ok(Key(it.name()?, One::AddDecimal(Some(it.required()?), it.required()?)))
        }
        _ => return super::sorted_sets::parser(command),
    };
    Some(parser)
}

fn add_integer(arguments: &mut Arguments, signed: fn(i64) -> Option<i64>) -> Parsed {
    let [key, amount] = arguments.exactly()?;
    let amount = signed(integer(&amount)?).ok_or(CommandError::NotAnInteger)?;
    Ok(Command::Key(name(key)?, KeyCommand::AddInteger(None, amount)))
}

fn one_or_many(
    arguments: &mut Arguments,
    one: KeyCommand,
    many: fn(Vec<Bytes>) -> KeyspaceCommand,
) -> Parsed {
    Ok(match arguments.len() {
        1 => Command::Key(arguments.name()?, one),
        _ => Command::Keyspace(many(arguments.names()?)),
    })
}

/// An option about the expiry. Only one kind may occur, but several times.
#[derive(Clone, Copy, PartialEq)]
enum ExpiryOption {
    Keep,
    Remove,
    After(TimeUnit),
    At(TimeUnit),
}

/// The options of `SET` and `GETEX`.
#[derive(Default)]
struct Options {
    condition: Option<Condition>,
    expiry: Option<ExpiryOption>,
    time: Bytes,
    returns_previous: bool,
}

impl Options {
    fn read(arguments: &mut Arguments) -> Result<Self, CommandError> {
        let mut options = Self::default();
        while let Some(option) = arguments.option() {
            match option.as_bytes() {
                b"nx" => choose(&mut options.condition, Condition::IfAbsent)?,
                b"xx" => choose(&mut options.condition, Condition::IfPresent)?,
                b"get" => options.returns_previous = true,
                b"keepttl" => choose(&mut options.expiry, ExpiryOption::Keep)?,
                b"persist" => choose(&mut options.expiry, ExpiryOption::Remove)?,
                other => {
                    let timed = match other {
                        b"ex" => ExpiryOption::After(Seconds),
                        b"px" => ExpiryOption::After(Milliseconds),
                        b"exat" => ExpiryOption::At(Seconds),
                        b"pxat" => ExpiryOption::At(Milliseconds),
                        _ => return Err(CommandError::Syntax),
                    };
                    choose(&mut options.expiry, timed)?;
                    options.time = arguments.option_value()?;
                }
            }
        }
        Ok(options)
    }

    fn expiry(&self, arguments: &Arguments, default: SetExpiry) -> Result<SetExpiry, CommandError> {
        let time = &self.time;
        match self.expiry {
            None => Ok(default),
            Some(ExpiryOption::Keep) => Ok(SetExpiry::Keep),
            Some(ExpiryOption::Remove) => Ok(SetExpiry::Remove),
            Some(ExpiryOption::After(unit)) => {
                positive_expiry(arguments, time, unit, Expiry::After)
            }
            Some(ExpiryOption::At(unit)) => positive_expiry(arguments, time, unit, Expiry::At),
        }
    }
}

fn set(arguments: &mut Arguments) -> Parsed {
    let key = arguments.name()?;
    let value = arguments.required()?;
    let options = Options::read(arguments)?;
    if options.expiry == Some(ExpiryOption::Remove) {
        return Err(CommandError::Syntax);
    }
    let condition = options.condition.unwrap_or(Condition::Always);
    let expiry = options.expiry(arguments, SetExpiry::Remove)?;
    let command = if options.returns_previous { KeyCommand::GetAndSet } else { KeyCommand::Set };
    Ok(Command::Key(key, command(value, condition, expiry)))
}

fn get_and_expire(arguments: &mut Arguments) -> Parsed {
    let key = arguments.name()?;
    let options = Options::read(arguments)?;
    let keeps_expiry = options.expiry == Some(ExpiryOption::Keep);
    if options.condition.is_some() || options.returns_previous || keeps_expiry {
        return Err(CommandError::Syntax);
    }
    Ok(Command::Key(key, KeyCommand::GetAndExpire(options.expiry(arguments, SetExpiry::Keep)?)))
}

/// Fails if an earlier option has chosen something else.
fn choose<T: Copy + PartialEq>(choice: &mut Option<T>, chosen: T) -> Result<(), CommandError> {
    if *choice.get_or_insert(chosen) == chosen { Ok(()) } else { Err(CommandError::Syntax) }
}

fn set_with_expiry(arguments: &mut Arguments, unit: TimeUnit) -> Parsed {
    let [key, time, value] = arguments.exactly()?;
    let expiry = positive_expiry(arguments, &time, unit, Expiry::After)?;
    Ok(Command::Key(name(key)?, KeyCommand::Set(value, Condition::Always, expiry)))
}

fn expire(arguments: &mut Arguments, unit: TimeUnit, kind: fn(i64) -> Expiry) -> Parsed {
    let key = arguments.name()?;
    let time = arguments.required()?;
    let mut only = ExpireIf::default();
    while let Some(option) = arguments.option() {
        match option.as_bytes() {
            b"nx" => only.nx = true,
            b"xx" => only.xx = true,
            b"gt" => only.gt = true,
            b"lt" => only.lt = true,
            _ => return Err(CommandError::Syntax),
        }
    }
    if only.nx && (only.xx || only.gt || only.lt) || only.gt && only.lt {
        return Err(CommandError::Syntax);
    }
    let expiry = expiry(arguments, integer(&time)?, unit, kind)?;
    Ok(Command::Key(key, KeyCommand::Expire(expiry, only)))
}

fn positive_expiry(
    arguments: &Arguments,
    time: &[u8],
    unit: TimeUnit,
    kind: fn(i64) -> Expiry,
) -> Result<SetExpiry, CommandError> {
    match integer(time)? {
        ..=0 => Err(CommandError::ExpireTime(arguments.command_name())),
        time => Ok(SetExpiry::Replace(expiry(arguments, time, unit, kind)?)),
    }
}

fn expiry(
    arguments: &Arguments,
    time: i64,
    unit: TimeUnit,
    kind: fn(i64) -> Expiry,
) -> Result<Expiry, CommandError> {
    let time_ms = match unit {
        Seconds => time.checked_mul(1_000),
        Milliseconds => Some(time),
    };
    let overflows = |expiry: &Expiry| matches!(expiry, Expiry::After(ms) if *ms > AFTER_MS_MAX);
    let expiry = time_ms.map(kind).filter(|expiry| !overflows(expiry));
    expiry.ok_or_else(|| CommandError::ExpireTime(arguments.command_name()))
}

fn scan(arguments: &mut Arguments) -> Parsed {
    let cursor = arguments.required()?;
    let cursor = str::from_utf8(&cursor).ok().and_then(|cursor| cursor.parse().ok());
    let cursor = cursor.ok_or(CommandError::Cursor)?;
    let mut scan = Scan { cursor, pattern: None, count: SCAN_COUNT, kind: None };
    while let Some(option) = arguments.option() {
        let value = arguments.option_value()?;
        match option.as_bytes() {
            b"match" => scan.pattern = Some(Pattern::new(name(value)?)),
            b"type" => scan.kind = Some(value),
            b"count" => {
                let count = usize::try_from(integer(&value)?).ok().filter(|count| *count > 0);
                scan.count = count.ok_or(CommandError::Syntax)?;
            }
            _ => return Err(CommandError::Syntax),
        }
    }
    Ok(Command::Keyspace(KeyspaceCommand::Scan(scan)))
}

fn clear(arguments: &mut Arguments) -> Parsed {
    arguments.skip_flush_option()?;
    Ok(Command::Keyspace(KeyspaceCommand::Clear))
}
