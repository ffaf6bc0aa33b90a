//! The misconfigurations: at least one for each key of the configuration, and some of DNS,
//! firewalls and scaling.

use anyhow::{Result, ensure};
use replica::Config;

use crate::cluster::UNSET;
use crate::orchestrator::{Asks, Settings};

const NEW_SECRET: &str = "'c47e02b9d1a8f6355e90ab17c3d24f68e1b5790a4c8d3f26b7e9015da2c6f483'";

#[derive(Clone, Copy, Debug)]
pub(super) enum Misconfiguration {
    /// A deploy with these settings. The first is the misconfiguration, and the others make it
    /// valid.
    Deploy(Settings, Asks),
    /// A deploy with settings that keep a node from starting.
    Invalid(Settings),
    /// A deploy with less `limits.memory` than the sessions need.
    SmallMemory,
    /// A correct deploy meets this.
    During(Outage),
    /// A firewall rule cuts the cluster in halves.
    Split,
    /// One of two nodes is deleted without a stop.
    DeleteNode,
    /// The number of nodes is set to this.
    Scale(usize),
    /// Five nodes become two. In `primary-backup` these cannot hold all sessions.
    ScaleWithoutRoom,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outage {
    NameServerDown,
    NameDeleted,
    /// The name server caches its answers for longer than the deploy takes.
    StaleName,
    /// New nodes cannot reach the old ones.
    Firewall,
}

const fn deploy(settings: Settings) -> Misconfiguration {
    Misconfiguration::Deploy(settings, Asks::Nothing)
}

pub(super) const SMALL_MEMORY: Settings = &[("limits.memory", "'16MiB'")];

/// The most dangerous ones come first, because short campaigns have only the first seeds.
pub(super) const MISCONFIGURATIONS: &[Misconfiguration] = &[
    deploy(&[("cluster.secret", NEW_SECRET)]),
    Misconfiguration::During(Outage::NameServerDown),
    Misconfiguration::Split,
    Misconfiguration::DeleteNode,
    Misconfiguration::SmallMemory,
    Misconfiguration::ScaleWithoutRoom,
    Misconfiguration::Deploy(&[("session.max_per_user", "1")], Asks::OneDevice),
    deploy(&[("node.zone", "'eu-1'")]),
    // Without `expect`, an empty list asks the node to found a cluster alone.
    deploy(&[("cluster.seeds", "[]"), ("cluster.expect", "2")]),
    Misconfiguration::During(Outage::NameDeleted),
    Misconfiguration::During(Outage::StaleName),
    Misconfiguration::During(Outage::Firewall),
    Misconfiguration::Scale(1),
    Misconfiguration::Scale(6),
    deploy(&[("cluster.seeds", "['nodse.test']")]),
    deploy(&[("cluster.seeds", "['nodes.test:7002']")]),
    deploy(&[("cluster.name", "'staging'")]),
    deploy(&[("node.listen", "'{ip}:7002'")]),
    deploy(&[("node.advertise", "'127.1.0.250:7001'")]),
    deploy(&[("node.advertise", "'127.1.0.1:7001'")]),
    deploy(&[("node.name", "'web'")]),
    deploy(&[("node.data_dir", "'data'")]),
    deploy(&[("node.drain_grace", "'0s'")]),
    deploy(&[("node.drain_grace", "'5m'")]),
    deploy(&[("node.drain_timeout", "'1s'")]),
    deploy(&[("node.reload_interval", "'100ms'")]),
    Misconfiguration::Invalid(&[("cluster.secret_file", "'missing'"), ("cluster.secret", UNSET)]),
    deploy(&[("cluster.retired_secrets", NEW_SECRET)]),
    Misconfiguration::Invalid(&[("cluster.retired_secrets_file", "'missing'")]),
    deploy(&[("cluster.expect", "30")]),
    deploy(&[("cluster.voters", "1")]),
    deploy(&[("cluster.voter_replace_after", "'1s'")]),
    deploy(&[("cluster.return_within", "'0s'")]),
    deploy(&[("cluster.withdraw_when_split", "false")]),
    deploy(&[("cluster.without_majority", "'refuse'"), ("cluster.expect", "30")]),
    deploy(&[
        ("cluster.members", "{members}"),
        ("cluster.seeds", UNSET),
        ("replication.mode", "'all-to-all'"),
    ]),
    deploy(&[("replication.mode", "'{other mode}'")]),
    deploy(&[("replication.backups", "63")]),
    deploy(&[("replication.ack", "'local'")]),
    deploy(&[("replication.ack", "'all'")]),
    deploy(&[("replication.ack_timeout", "'10ms'")]),
    Misconfiguration::Deploy(&[("replication.ack_required", "true")], Asks::SecondCopy),
    Misconfiguration::Deploy(&[("session.idle_timeout", "'1s'")], Asks::ShortSessions),
    deploy(&[("session.anonymous_idle_timeout", "'1s'")]),
    Misconfiguration::Deploy(
        &[("session.absolute_timeout", "'2s'"), ("session.idle_timeout", "'2s'")],
        Asks::ShortSessions,
    ),
    Misconfiguration::Deploy(
        &[("session.at_max", "'refuse'"), ("session.max_per_user", "1")],
        Asks::OneDevice,
    ),
    Misconfiguration::Deploy(&[("session.attributes_max", "1")], Asks::SmallSessions),
    Misconfiguration::Deploy(&[("session.session_bytes_max", "'1KiB'")], Asks::SmallSessions),
    Misconfiguration::Invalid(&[("session.token_keys", "'missing'")]),
    Misconfiguration::Deploy(&[("session.cookie.name", "'sid'")], Asks::OtherCookies),
    deploy(&[("session.cookie.token_name", "'version'")]),
    deploy(&[("session.cookie.former_name", "'sid'")]),
    deploy(&[("session.cookie.route_name", "'route'")]),
    deploy(&[("session.cookie.domain", "'example.com'")]),
    deploy(&[("session.cookie.path", "'/shop'")]),
    // The names gain the prefix `__Host-`, which is there to shut other cookies out.
    Misconfiguration::Deploy(&[("session.cookie.secure", "true")], Asks::OtherCookies),
    deploy(&[("session.cookie.same_site", "'strict'")]),
    Misconfiguration::Invalid(&[("session.cookie.partitioned", "true")]),
    deploy(&[("session.cookie.host_prefix", "false"), ("session.cookie.secure", "true")]),
    deploy(&[("persistence.dir", "'other'")]),
    deploy(&[("persistence.dir", UNSET)]),
    Misconfiguration::Invalid(&[("persistence.enabled", "false"), ("persistence.dir", "'.'")]),
    deploy(&[("persistence.max_age", "'1s'")]),
    deploy(&[("persistence.without_all_logs", "'restore'")]),
    Misconfiguration::Invalid(&[("tls.ca", "'ca.pem'")]),
    Misconfiguration::Invalid(&[("tls.cert", "'node.pem'")]),
    Misconfiguration::Invalid(&[("tls.key", "'node.key'")]),
    deploy(&[("tls.revoked", "'missing'")]),
    deploy(SMALL_MEMORY),
    deploy(&[("limits.outbox_sessions_max", "100")]),
    deploy(&[("limits.frame_bytes_max", "'512KiB'")]),
    deploy(&[("limits.lane_queue_bytes_max", "'64KiB'")]),
    deploy(&[("limits.lane_inbox_bytes_max", "'64KiB'")]),
    deploy(&[("limits.connections_max", "256")]),
    deploy(&[("limits.handshakes_max", "1"), ("limits.handshakes_before_retry", "1")]),
    deploy(&[("limits.handshakes_before_retry", "1")]),
    deploy(&[("limits.repair_interval", "'1h'")]),
    deploy(&[("limits.repair_bytes_per_second", "'64KiB'")]),
];

const NEEDS_TCP: &str = "only the Redis port reads it, and TCP is not simulated";

/// Keys without a misconfiguration, each with the reason.
const LEFT_OUT: &[(&str, &str)] = &[
    ("app", "the library does not read it"),
    ("resp.buffers_bytes_max", NEEDS_TCP),
    ("resp.connections_max", NEEDS_TCP),
    ("resp.discard", NEEDS_TCP),
    ("resp.final", NEEDS_TCP),
    ("resp.flushdb", NEEDS_TCP),
    ("resp.key_bytes_max", "it limits keys of the Redis port, which the visitors do not use"),
    ("resp.listen", NEEDS_TCP),
    ("resp.maxmemory_policy", "it evicts keys of the Redis port, which the visitors do not use"),
    ("resp.move_from", NEEDS_TCP),
    ("resp.move_to", NEEDS_TCP),
    ("resp.password_file", NEEDS_TCP),
    ("resp.scripts", NEEDS_TCP),
    ("resp.wait_max", NEEDS_TCP),
];

/// Fails unless the tables name exactly the keys of the configuration.
pub(super) fn check_covers_all_keys() -> Result<()> {
    let mut covered = Vec::from_iter(LEFT_OUT.iter().map(|(key, _)| *key));
    for misconfiguration in MISCONFIGURATIONS {
        if let Misconfiguration::Deploy(settings, _) | Misconfiguration::Invalid(settings) =
            misconfiguration
        {
            covered.push(settings[0].0);
        }
    }
    let keys = Config::keys();
    for key in &keys {
        let is_covered = covered.contains(&key.as_str());
        ensure!(is_covered, "{key} has no misconfiguration; add one, or a reason, to {}", file!());
    }
    for key in covered {
        ensure!(keys.iter().any(|known| known == key), "{key} is no key of the configuration");
    }
    Ok(())
}
