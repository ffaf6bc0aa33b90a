//! Keeps the locks of Symfony valid that release 0.2.0 has stored, which had no Lua.
//!
//! Symfony's scripts keep a lock in a sorted set. That release recognised them by their SHA-1, and
//! kept a [`SharedLock`](keyspace::SharedLock) instead. A fixed member of release 0.3.0 does the same
//! until it has met all members. Such a lock keeps its form until it is free.

use keyspace::{Key, KeyspaceError, Kind};
use resp::{Reply, Script};

use super::ScriptError;
use crate::refusals::Refusal;
use crate::server::Shared;

/// What the holder of a token does. Times are milliseconds.
#[derive(Clone, Copy)]
enum LockOperation {
    Write(u64),
    Read(u64),
    Renew(u64),
    Check,
    Release,
}

/// `None` if Lua must run the script.
pub(super) async fn run_in_old_form(
    shared: &Shared,
    key: Key<'_>,
    script: &Script,
) -> Result<Option<Reply>, Refusal> {
    let Some((operation, token)) = operation_of(script) else { return Ok(None) };
    let keys = &shared.keyspace;
    let lock = keys.shared_lock(key, token);
    if keys.kind(key).await? == Some(Kind::SortedSet) || !lock.is_in_use().await? {
        return Ok(None);
    }
    let is_done = match operation {
        LockOperation::Write(time_ms) => lock.write(time_ms).await,
        LockOperation::Read(time_ms) => lock.read(time_ms).await,
        LockOperation::Renew(time_ms) => lock.renew(time_ms).await,
        LockOperation::Check => lock.is_held().await,
        LockOperation::Release => lock.release().await,
    };
    match is_done {
        // Redis answers these for the booleans of Lua.
        Ok(true) => Ok(Some(Reply::Integer(1))),
        Ok(false) => Ok(Some(Reply::Null)),
        Err(KeyspaceError::Unavailable) => Err(ScriptError::Interrupted.into()),
        Err(error) => Err(error.into()),
    }
}

/// The operation and the token. Most scripts have two digests: with the server's clock, and with the
/// client's, which is their first argument.
fn operation_of(script: &Script) -> Option<(LockOperation, &[u8])> {
    let timed_operation = match (script.digest.as_str(), &script.arguments[..]) {
        ("a70f7f5087a0cb2c2c9ca50d1f64e234c2628f0c", [token]) => {
            return Some((LockOperation::Release, token));
        }
        (
            "3b6bdbbe16f821f49177b16c7707f331f015a779" | "e27f94ac94f5d96f23f2e8697462233b6349a566",
            [_, token],
        ) => return Some((LockOperation::Check, token)),
        (
            "6fdee501a3714553b74c0d67687b921b90b05d18" | "abdbb1413a25737fc4cfb9cf79ace1a22dad6ab3",
            _,
        ) => LockOperation::Write,
        (
            "b5745b5be27d9033eb5d3eb254df2faf502b88df" | "dee54f77398d3c6d122b4111f3af8ccf1a93ac93",
            _,
        ) => LockOperation::Read,
        (
            "63be12a3515941092212f15c08327d60916de9fa" | "fe7bee082a8220c6b621ace999a1ab57c4ab5145",
            _,
        ) => LockOperation::Renew,
        _ => return None,
    };
    let [_, token, time] = &script.arguments[..] else { return None };
    let time_ms = str::from_utf8(time).ok()?.parse().ok()?;
    Some((timed_operation(time_ms), token))
}
