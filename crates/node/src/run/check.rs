//! `replica-node check`: validates a configuration, and the files and addresses that it names.

use std::io::ErrorKind;
use std::net::TcpListener;

use replica::config::ClusterSection;

use super::app::App;
use super::source::Source;
use crate::Result;
use crate::cli::ConfigArgs;

/// Returns the summary for the user.
pub(crate) fn check(args: &ConfigArgs) -> Result<String> {
    let source = Source::of(args.path.as_deref());
    let config = source.load()?;
    let app: App = config.app()?;
    let identity = config.identity()?;
    config.token_keys()?;
    let udp = config.try_start(&identity)?;
    let tcp = match TcpListener::bind(app.http) {
        Ok(_) => None,
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            Some(format!("TCP {} is in use", app.http))
        }
        Err(error) => return Err(app.cannot_listen(source, &error).into()),
    };
    for in_use in udp.iter().chain(&tcp) {
        eprintln!("warning: {in_use}; the node cannot start until that process has stopped");
    }
    let revocation = config.revocation();
    if let Some(list) = &revocation.given {
        let failed = |error| format!("{source}: tls.revoked: {error}");
        identity.check_revocations(list).map_err(failed)?;
        if revocation.kept.is_none() {
            eprintln!(
                "warning: without node.data_dir this node forgets revoked certificates when it \
                 stops; set it, or put each new list into tls.revoked on every node"
            );
        }
    }
    let node = if config.has_secret() && config.node().name.is_none() {
        "a node".to_owned()
    } else {
        format!("node {}", identity.name())
    };
    Ok(format!(
        "{source} is valid: {node} of the cluster {}\n  uses     {}\n  mode     {}\n  {}\n  \
         listens  {} (QUIC, UDP), {} (HTTP)",
        config.cluster().name,
        if config.has_secret() { "the cluster's secret" } else { "certificate files" },
        config.replication().describe_mode(),
        others(config.cluster()),
        config.node().listen,
        app.http,
    ))
}

/// The line about the other nodes.
fn others(cluster: &ClusterSection) -> String {
    if cluster.is_fixed() {
        let members = cluster.members.iter().map(|(name, address)| format!("{name} at {address}"));
        format!("members  {}", members.collect::<Vec<_>>().join(", "))
    } else if cluster.seeds.is_empty() {
        "alone    until others join".to_owned()
    } else {
        let seeds: Vec<String> = cluster.seeds.iter().map(ToString::to_string).collect();
        format!("seeds    {}", seeds.join(", "))
    }
}
