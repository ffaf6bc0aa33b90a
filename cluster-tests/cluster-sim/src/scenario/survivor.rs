//! One of two nodes crashes. The other cannot tell that from a cut, and for a while doubts the keys
//! of its Redis port.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use protocol::limits::{NEWCOMER_MS, SUSPECT_MS};
use test_support::wait::{IsOver, in_background};
use tokio::time::Instant;

use crate::choices::{SECOND, in_turn, up_to};
use crate::cluster::{Cluster, End};
use crate::port::Request;
use crate::stories::oldest;

const CALLS_PER_SECOND: u32 = 150;

/// The crash is in the first second, and the survivor suspects its peer 2 s later.
const CALLS: u32 = 4 * CALLS_PER_SECOND;

/// A sliding window. Its first three commands miss a new key.
const LIMITER: &str = "redis.call('ZREMRANGEBYSCORE',KEYS[1],0,1)_\
    if_redis.call('ZCARD',KEYS[1])<5_then_redis.call('ZADD',KEYS[1],2,'a')_end_\
    return_redis.call('EXPIRE',KEYS[1],60)";

/// Each call of a limiter has a new key, and none fails. None takes over a second if the port of the
/// peer is closed, and none outlasts the doubt of a survivor whose peer is silent.
// Tests rule catch-up-after-silence (N7).
pub(super) fn limiter_on_new_keys(cluster: &Cluster) -> Result<()> {
    cluster.form(2)?;
    // While a member is new, each miss asks that member.
    sleep(Duration::from_millis(NEWCOMER_MS));
    let (end, limit) = in_turn(
        cluster,
        &[(End::Sigkill, SECOND), (End::PowerLoss, Duration::from_millis(SUSPECT_MS + 100))],
    );
    // The site outlasts a silent machine only if the other one decides (rule G14).
    let survivor = if end == End::PowerLoss { oldest(cluster)? } else { cluster.any_running() };
    let client = |_, _: IsOver<'_>| {
        cluster.call(survivor, async |app| {
            let mut requests = Vec::new();
            for call in 0..CALLS {
                let at = Instant::now() + call * SECOND / CALLS_PER_SECOND;
                requests.push(Request { at, commands: format!("EVAL {LIMITER} 1 visitor{call}") });
            }
            app.port().send(requests).await
        })?
    };
    let (mut answers, crashed) = in_background(1, client, || {
        sleep(up_to(SECOND));
        cluster.end(&[1 - survivor], end)
    });
    crashed?;
    let answers = answers.remove(0)?;
    let counted = answers.iter().filter(|answer| answer.reply.to_string() == "1").count();
    ensure!(counted == CALLS as usize, "only {counted} of {CALLS} calls succeed");
    let times = Vec::from_iter(answers.iter().map(|answer| answer.time));
    let slowest = times.iter().max().copied().unwrap_or_default();
    let slow = times.iter().filter(|time| **time > limit).count();
    let result = format!("{slow} of {CALLS} calls take over {limit:?}, the slowest {slowest:.1?}");
    tracing::info!("{result}");
    ensure!(slow == 0, result);
    Ok(())
}
