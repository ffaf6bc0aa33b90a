//! The scripts that do not run in Lua, by their SHA-1. None of them needs a turn of its own.
//!
//! Two of them take a lock. Each is one `SET NX`, so a crash cannot leave a lock without its expiry.

use keyspace::{Condition, Expiry, Key, KeyspaceError, Result};
use replica::keyspace::Keyspace;
use resp::{Reply, Script};

use super::ScriptError;
use crate::refusals::Refusal;

/// Symfony asks whether scripts can read the clock. Every request with a lock sends this for the same
/// key, so all of them would wait for one turn. It writes nothing that lasts.
const SYMFONY_PROBE: &str = "c481d49b4a48e48a9eeacd5d51655b5fcbb19925";

/// `Cache::add` of Laravel.
const LARAVEL_ADD: &str = "a08c9c69b7c07ae2485190873b90d128a23e502d";

/// `Obtain` of bsm/redislock, which oauth2-proxy uses. It needs `GETRANGE`, and in 0.10 `MSETNX`.
const OBTAIN_0_9: &str = "80a1b5f2cfccec3b7119ba7721d2127682b691a7";
const OBTAIN_0_10: &str = "eb0c00d98f6f33b4262419a509002884540f30be";

/// `None` for any other script, and for arguments that its library would not send.
pub(super) async fn run(
    keys: &Keyspace,
    database: u8,
    script: &Script,
) -> std::result::Result<Option<Reply>, Refusal> {
    let [name] = &script.keys[..] else { return Ok(None) };
    let key = Key { database, name };
    let is_taken = match (script.digest.as_str(), &script.arguments[..]) {
        (SYMFONY_PROBE, _) => return Ok(Some(Reply::Integer(1))),
        (LARAVEL_ADD, [value, seconds]) => {
            let Some(seconds) = positive(seconds) else { return Ok(None) };
            let expiry = Expiry::InMs(seconds.saturating_mul(1_000));
            keys.set(key, value, expiry, Condition::IfAbsent).await
        }
        (OBTAIN_0_9 | OBTAIN_0_10, [value, token_bytes, time_ms]) => {
            let token =
                positive(token_bytes).and_then(|bytes| value.get(..usize::try_from(bytes).ok()?));
            let (Some(token), Some(time_ms)) = (token, positive(time_ms)) else { return Ok(None) };
            obtain(keys, key, value, token, Expiry::InMs(time_ms)).await
        }
        _ => return Ok(None),
    };
    match is_taken {
        Ok(true) => Ok(Some(Reply::OK)),
        Ok(false) => Ok(Some(Reply::Null)),
        Err(KeyspaceError::Unavailable) => Err(ScriptError::Interrupted.into()),
        Err(error) => Err(error.into()),
    }
}

/// True if [`run`] takes this script, given the arguments of its library.
pub(crate) fn runs_without_lua(script: &Script) -> bool {
    script.keys.len() == 1
        && [SYMFONY_PROBE, LARAVEL_ADD, OBTAIN_0_9, OBTAIN_0_10].contains(&&*script.digest)
}

/// Takes a lock that is free, or whose value begins with the same token.
async fn obtain(
    keys: &Keyspace,
    key: Key<'_>,
    value: &[u8],
    token: &[u8],
    expiry: Expiry,
) -> Result<bool> {
    if keys.set(key, value, expiry, Condition::IfAbsent).await? {
        return Ok(true);
    }
    let Some((held, id)) = keys.get_with_record_id(key).await? else { return Ok(false) };
    // The renewal comes first, so that the lock cannot change hands before its value is written.
    Ok(held.starts_with(token)
        && keys.expire_if_same_record(key, id, expiry).await?
        && keys.set(key, value, Expiry::Keep, Condition::IfPresent).await?)
}

fn positive(text: &[u8]) -> Option<i64> {
    str::from_utf8(text).ok()?.parse().ok().filter(|number| *number > 0)
}
