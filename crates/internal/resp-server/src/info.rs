//! What the port says about itself. Clients decide by it which commands they send.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use replica::keyspace::Keyspace;
use resp::{DATABASES, Pattern, Protocol, Reply};
use tokio::sync::Mutex;

use crate::server::Shared;

/// The release of Redis with which tests compare the port.
const REDIS_VERSION: &str = "7.0.0";

/// A count of the keys is repeated only after this many times its duration. Some clients send `INFO`
/// on each connection, and a count reads every key.
const COUNT_REUSE_FACTOR: u32 = 20;

/// The last section `Keyspace` of `INFO`, and until when it is used.
#[derive(Default)]
pub(crate) struct KeyCounts(Mutex<Option<(String, Instant)>>);

impl KeyCounts {
    async fn lines(&self, keys: &Keyspace) -> String {
        let mut last = self.0.lock().await;
        if let Some((lines, until)) = &*last
            && Instant::now() < *until
        {
            return lines.clone();
        }
        let began = Instant::now();
        let mut lines = String::new();
        for (database, count) in keys.count_own_keys().await {
            lines += &format!(
                "db{database}:keys={},expires={},avg_ttl=0\r\n",
                count.keys, count.expiring
            );
        }
        *last = Some((lines.clone(), Instant::now() + COUNT_REUSE_FACTOR * began.elapsed()));
        lines
    }
}

/// The reply of `HELLO`.
pub(crate) fn hello(protocol: Protocol, client_id: i64) -> Reply {
    let fields = [
        ("server", Reply::word("redis")),
        ("version", Reply::word(REDIS_VERSION)),
        ("proto", Reply::Integer(if protocol == Protocol::Resp3 { 3 } else { 2 })),
        ("id", Reply::Integer(client_id)),
        ("mode", Reply::word("standalone")),
        ("role", Reply::word("master")),
        ("modules", Reply::Array(Vec::new())),
    ];
    Reply::Map(fields.map(|(name, value)| (Reply::word(name), value)).into())
}

/// The reply of `INFO`.
pub(crate) async fn info(shared: Arc<Shared>, wanted: Vec<Bytes>) -> Reply {
    let status = shared.replica.status();
    let policy = shared.replica.config().resp().maxmemory_policy;
    let uptime = shared.started.elapsed().as_secs();
    let version = env!("CARGO_PKG_VERSION");
    let clients = shared.metrics.connections.load(Ordering::Relaxed);
    let commands = shared.metrics.commands.load(Ordering::Relaxed);
    let server = format!(
        "redis_version:{REDIS_VERSION}\r\nredis_mode:standalone\r\n\
         replica_node_version:{version}\r\nuptime_in_seconds:{uptime}"
    );
    // `used_memory` counts what `maxmemory` limits: the keys and tombstones of this node.
    let used = size_fields("used_memory", status.bytes);
    let memory =
        format!("{used}{}maxmemory_policy:{policy}", size_fields("maxmemory", status.bytes_max));
    let expired = shared.keyspace.counts().expired;
    let evicted = status.counters.get("evicted").copied().unwrap_or_default();
    let stats = format!(
        "total_commands_processed:{commands}\r\nexpired_keys:{expired}\r\nevicted_keys:{evicted}"
    );
    let sections = [
        ("Server", server),
        ("Clients", format!("connected_clients:{clients}")),
        ("Memory", memory),
        // A starting node holds commands, so clients need not wait themselves.
        ("Persistence", "loading:0".to_owned()),
        ("Stats", stats),
        ("Replication", "role:master\r\nconnected_slaves:0".to_owned()),
        ("Cluster", "cluster_enabled:0".to_owned()),
    ];
    let is_named = |name: &str| wanted.iter().any(|it| it.eq_ignore_ascii_case(name.as_bytes()));
    let wants_all = wanted.is_empty() || ["all", "default", "everything"].into_iter().any(is_named);
    let mut texts = Vec::new();
    for (name, lines) in sections {
        if wants_all || is_named(name) {
            texts.push(format!("# {name}\r\n{lines}\r\n"));
        }
    }
    if wants_all || is_named("Keyspace") {
        texts.push(format!("# Keyspace\r\n{}", shared.key_counts.lines(&shared.keyspace).await));
    }
    Reply::Text(texts.join("\r\n"))
}

fn size_fields(name: &str, bytes: usize) -> String {
    format!("{name}:{bytes}\r\n{name}_human:{:.2}M\r\n", bytes as f64 / f64::from(1 << 20))
}

/// The reply of `TIME`.
pub(crate) fn time() -> Reply {
    let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let parts = [time.as_secs(), time.subsec_micros().into()];
    Reply::Array(parts.map(|part| part.to_string().into_bytes().into()).into())
}

/// The reply of `CONFIG GET`.
pub(crate) fn settings(shared: &Shared, patterns: &[Bytes]) -> Reply {
    let settings = [
        // Always on: Spring sets it only at its own start, and this node may restart.
        ("notify-keyspace-events", "gxE".to_owned()),
        ("databases", DATABASES.to_string()),
        ("maxclients", shared.connections_max.to_string()),
        ("maxmemory-policy", shared.replica.config().resp().maxmemory_policy.to_string()),
        // Our manager for Tomcat reads it, to refuse an attribute before the page has succeeded.
        ("proto-max-bulk-len", shared.keyspace.key_bytes_max().to_string()),
        // Datadog's check reads it. The slow log keeps no entries.
        ("slowlog-max-len", "0".to_owned()),
    ];
    let mut wanted = BTreeSet::new();
    for pattern in patterns.iter().map(|text| Pattern::new(text.to_ascii_lowercase())) {
        let names = settings.iter().map(|(name, _)| *name);
        wanted.extend(names.filter(|name| pattern.matches(name.as_bytes())));
    }
    let settings = settings.into_iter().filter(|(name, _)| wanted.contains(name));
    Reply::Map(
        settings.map(|(name, value)| (Reply::word(name), value.into_bytes().into())).collect(),
    )
}
