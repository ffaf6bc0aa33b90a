//! Counters of the port, their text for Prometheus, and one log line for each kind of trouble.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io;
use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use replica::keyspace::KeyspaceCounts;

/// Commands of Redis that applications often need besides sessions. Only these become labels and
/// log lines: any other word may be a session id or a password that was typed in the wrong place.
const NAMED_COMMANDS: &str = "acl bgsave blmove blpop brpop brpoplpush bzpopmin client cluster \
    config copy debug decr decrby dump eval evalsha fcall flushall function getrange hexpire \
    hincrby hincrbyfloat hscan hsetnx incr incrby incrbyfloat lindex llen lmove lpop lpush lrange \
    lrem ltrim memory monitor mset msetnx object pfadd pubsub readonly restore role rpop rpush \
    save script sentinel setbit setrange sinter sort spop srandmember sscan sunion time touch \
    unwatch wait watch xadd xread xreadgroup zadd zcard zincrby zrange zrangebyscore zrem \
    zremrangebyscore zscore";

/// Why the port has closed a connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Disconnect {
    Protocol,
    Buffers,
    NotReading,
    Connections,
}

impl Disconnect {
    const ALL: [Self; 4] = [Self::Protocol, Self::Buffers, Self::NotReading, Self::Connections];

    const fn label(self) -> &'static str {
        match self {
            Self::Protocol => "protocol",
            Self::Buffers => "buffers",
            Self::NotReading => "not_reading",
            Self::Connections => "connections",
        }
    }

    const fn explanation(self) -> &'static str {
        match self {
            Self::Protocol => "it sent too large a command, or no RESP; turn off TLS in the client",
            Self::Buffers => "all buffers together have reached resp.buffers_bytes_max",
            Self::NotReading => "it does not read its replies; check the application",
            Self::Connections => "resp.connections_max is reached; raise it, or use a smaller pool",
        }
    }
}

#[derive(Default)]
pub(crate) struct Metrics {
    pub(crate) connections: AtomicU64,
    pub(crate) commands: AtomicU64,
    /// Replies `TRYAGAIN`.
    pub(crate) unavailable: AtomicU64,
    pub(crate) wrong_passwords: AtomicU64,
    /// Messages that a subscribed connection was too slow for.
    pub(crate) messages_missed: AtomicU64,
    unknown_commands: Mutex<BTreeMap<&'static str, u64>>,
    disconnects: Mutex<BTreeMap<Disconnect, u64>>,
}

impl Metrics {
    pub(crate) fn count_unknown_command(&self, name: &str) {
        let label = NAMED_COMMANDS.split(' ').find(|known| *known == name).unwrap_or("other");
        if count_is_first(&self.unknown_commands, label) {
            tracing::warn!(
                "refused a Redis command that the port does not have ({label}); it serves session \
                 stores, so give caches and queues a Redis of their own"
            );
        }
    }

    pub(crate) fn count_disconnect(&self, reason: Disconnect) {
        if count_is_first(&self.disconnects, reason) {
            let explanation = reason.explanation();
            tracing::warn!("disconnected a Redis client: {explanation}; /metrics counts repeats");
        }
    }

    pub(crate) fn report_accept_error(&self, error: &io::Error) {
        static REPORTED: Once = Once::new();
        REPORTED.call_once(|| tracing::warn!("cannot accept a Redis client, retrying: {error}"));
    }

    pub(crate) fn exposition(&self, buffers_bytes: usize, counts: KeyspaceCounts) -> String {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let mut text = String::new();
        for (name, help, value) in [
            ("connections", "Open connections.", load(&self.connections)),
            ("buffers_bytes", "Memory in the buffers of connections.", buffers_bytes as u64),
            ("commands_total", "Commands received.", load(&self.commands)),
            ("tryagain_total", "Commands answered with TRYAGAIN.", load(&self.unavailable)),
            ("wrong_passwords_total", "Failed AUTH commands.", load(&self.wrong_passwords)),
            (
                "writes_missing_an_owner_total",
                "Writes that an owner did not confirm in time.",
                counts.writes_missing_an_owner,
            ),
            (
                "writes_after_logout_total",
                "Writes dropped because of resp.final.",
                counts.writes_dropped_as_final,
            ),
            ("expired_total", "Keys that this node has expired.", counts.expired),
            (
                "messages_dropped_total",
                "Published messages that missed a node or a subscriber.",
                counts.messages_dropped + load(&self.messages_missed),
            ),
        ] {
            write_family(&mut text, name, help, [(String::new(), value)]);
        }

        let mut unknown = self.unknown_commands.lock().clone();
        unknown.entry("other").or_default();
        let unknown = unknown.iter().map(|(name, count)| (label("command", name), *count));
        write_family(&mut text, "unknown_commands_total", "Commands that it lacks.", unknown);

        let counts = self.disconnects.lock().clone();
        let disconnects = Disconnect::ALL.map(|reason| {
            (label("reason", reason.label()), counts.get(&reason).copied().unwrap_or_default())
        });
        write_family(&mut text, "disconnects_total", "Connections that it closed.", disconnects);
        text
    }
}

/// Adds one to the count of `key`.
fn count_is_first<K: Ord>(counts: &Mutex<BTreeMap<K, u64>>, key: K) -> bool {
    *counts.lock().entry(key).and_modify(|count| *count += 1).or_insert(1) == 1
}

fn label(name: &str, value: &str) -> String {
    format!("{{{name}=\"{value}\"}}")
}

fn write_family(
    text: &mut String,
    name: &str,
    help: &str,
    values: impl IntoIterator<Item = (String, u64)>,
) {
    let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
    let name = format!("replica_resp_{name}");
    // Writing to a string cannot fail.
    let _ = writeln!(text, "# HELP {name} Redis port: {help}\n# TYPE {name} {kind}");
    for (labels, value) in values {
        let _ = writeln!(text, "{name}{labels} {value}");
    }
}
