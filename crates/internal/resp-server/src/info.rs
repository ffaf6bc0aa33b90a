//! What the port says about itself. Clients decide by it which commands they send.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use resp::{DATABASES, Pattern, Protocol, Reply};

use crate::server::Shared;

/// The release of Redis with which tests compare the port.
const REDIS_VERSION: &str = "7.0.0";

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
pub(crate) fn info(shared: &Shared, wanted: &[Bytes]) -> Reply {
    let uptime = shared.started.elapsed().as_secs();
    let version = env!("CARGO_PKG_VERSION");
    let clients = shared.metrics.connections.load(Ordering::Relaxed);
    let commands = shared.metrics.commands.load(Ordering::Relaxed);
    let server = format!(
        "redis_version:{REDIS_VERSION}\r\nredis_mode:standalone\r\n\
         replica_node_version:{version}\r\nuptime_in_seconds:{uptime}"
    );
    let sections = [
        ("Server", server),
        ("Clients", format!("connected_clients:{clients}")),
        ("Memory", memory(shared)),
        // A starting node holds commands, so clients need not wait themselves.
        ("Persistence", "loading:0".to_owned()),
        ("Stats", format!("total_commands_processed:{commands}")),
        ("Replication", "role:master\r\nconnected_slaves:0".to_owned()),
        ("Cluster", "cluster_enabled:0".to_owned()),
    ];
    let is_named = |name: &str| wanted.iter().any(|it| it.eq_ignore_ascii_case(name.as_bytes()));
    let wants_all = wanted.is_empty() || ["all", "default", "everything"].into_iter().any(is_named);
    let sections = sections.iter().filter(|(name, _)| wants_all || is_named(name));
    let sections: Vec<_> =
        sections.map(|(name, lines)| format!("# {name}\r\n{lines}\r\n")).collect();
    Reply::Text(sections.join("\r\n"))
}

/// `used_memory` counts what `maxmemory` limits: the keys and tombstones of this node.
fn memory(shared: &Shared) -> String {
    let status = shared.metrics.replica.status();
    let field = |name: &str, bytes: usize| {
        format!("{name}:{bytes}\r\n{name}_human:{:.2}M\r\n", bytes as f64 / f64::from(1 << 20))
    };
    let used = field("used_memory", status.bytes);
    format!("{used}{}maxmemory_policy:noeviction", field("maxmemory", status.bytes_max))
}

/// The reply of `CONFIG GET`.
pub(crate) fn settings(patterns: &[Bytes]) -> Reply {
    let settings = [
        // Always on: Spring sets it only at its own start, and this node may restart.
        ("notify-keyspace-events", "gxE".to_owned()),
        ("databases", DATABASES.to_string()),
        ("maxmemory-policy", "noeviction".to_owned()),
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
