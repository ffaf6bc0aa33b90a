//! Does what the known Lua scripts do, and gives their replies.

use keyspace::{Condition, ExpireIf, Expiry, Key, Result, Ttl};
use replica::keyspace::Keyspace;
use resp::{LockStep, Reply, ReplyStyle, Script};

use crate::execute::{expiry, pairs_of, set_expiry};

/// What bsm/redislock up to 0.9 answers for the time of a lock that it does not hold.
const NOT_HELD: i64 = -3;

pub(crate) async fn run(keys: &Keyspace, key: Key<'_>, script: Script) -> Result<Reply> {
    Ok(match script {
        Script::Obtain { value, token_bytes, expiry: time } => {
            let is_obtained = obtain(keys, key, &value, token_bytes, expiry(time)).await?;
            outcome(is_obtained, ReplyStyle::Status)
        }
        Script::Renew(token, time, style) => {
            outcome(keys.expire_own(key, set_expiry(time), |held| token == held).await?, style)
        }
        Script::Extend { token, time_ms, is_added } => {
            let Ttl::Expires { in_ms, .. } = keys.ttl(key).await? else { return Ok(false.into()) };
            let time_ms = time_ms.saturating_add_unsigned(if is_added { in_ms } else { 0 });
            let time = if time_ms > 0 { Expiry::InMs(time_ms) } else { Expiry::Keep };
            keys.expire_own(key, time, |held| token == held).await?.into()
        }
        Script::Release(token, style) => outcome(keys.delete_if_equal(key, &token).await?, style),
        Script::TimeToLive(token, style) => time_to_live(keys, key, &token, style).await?,
        Script::SharedLock(token, step) => {
            let lock = keys.shared_lock(key, &token);
            let is_done = match step {
                LockStep::Write(time_ms) => lock.write(time_ms).await?,
                LockStep::Read(time_ms) => lock.read(time_ms).await?,
                LockStep::Renew(time_ms) => lock.renew(time_ms).await?,
                LockStep::Release => lock.release().await?,
                LockStep::Check => lock.is_held().await?,
            };
            // Redis answers these for the booleans of Lua.
            if is_done { Reply::Integer(1) } else { Reply::Null }
        }
        Script::SaveHash(fields, time) => {
            keys.hash_set(key, &pairs_of(&fields)).await?;
            if let Some(time) = time {
                keys.expire(key, expiry(time), ExpireIf::default()).await?;
            }
            Reply::Integer(1)
        }
        Script::ProbeClock => Reply::Integer(1),
    })
}

async fn obtain(
    keys: &Keyspace,
    key: Key<'_>,
    value: &[u8],
    token_bytes: usize,
    expiry: Expiry,
) -> Result<bool> {
    if keys.set(key, value, expiry, Condition::IfAbsent).await? {
        return Ok(true);
    }
    // The renewal comes first, so that the lock cannot change hands before its value is written.
    let is_own = |held: &[u8]| held.starts_with(&value[..token_bytes]);
    Ok(keys.expire_own(key, expiry, is_own).await?
        && keys.set(key, value, Expiry::Keep, Condition::IfPresent).await?)
}

async fn time_to_live(
    keys: &Keyspace,
    key: Key<'_>,
    token: &[u8],
    style: ReplyStyle,
) -> Result<Reply> {
    let ttl = keys.ttl(key).await?;
    let is_held = keys.get(key).await?.is_some_and(|held| held == token);
    Ok(match (if is_held { ttl } else { Ttl::Absent }, style) {
        (Ttl::Expires { in_ms, .. }, _) => Reply::Integer(in_ms.try_into().unwrap_or(i64::MAX)),
        (Ttl::Never, ReplyStyle::Number) => Reply::Integer(-1),
        (Ttl::Never, ReplyStyle::Status) => Reply::Integer(0),
        (Ttl::Absent, ReplyStyle::Number) => Reply::Integer(NOT_HELD),
        (Ttl::Absent, ReplyStyle::Status) => Reply::Null,
    })
}

fn outcome(is_done: bool, style: ReplyStyle) -> Reply {
    match style {
        ReplyStyle::Number => is_done.into(),
        ReplyStyle::Status if is_done => Reply::OK,
        ReplyStyle::Status => Reply::Null,
    }
}
