//! `replica-node check`: validates a configuration, and the files and addresses that it names.

use std::io::ErrorKind;
use std::net::TcpListener;

use replica::Config;
use replica::config::ClusterSection;

use super::app::App;
use super::resp;
use super::source::{Loaded, Source};
use crate::Result;
use crate::cli::ConfigArgs;

/// Returns the summary for the user.
pub(crate) fn check(args: &ConfigArgs) -> Result<String> {
    let source = Source::of(args.path.as_deref());
    let Loaded { config, is_alone } = source.load()?;
    let app = App::read(&config)?;
    for warning in config.warnings() {
        eprintln!("warning: {warning}");
    }
    let tcp = match TcpListener::bind(app.http) {
        Ok(_) => None,
        Err(error) if error.kind() == ErrorKind::AddrInUse && app.may_move => None,
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            Some(format!("TCP {} is in use", app.http))
        }
        Err(error) => return Err(app.cannot_listen(source, &error).into()),
    };
    let resp_in_use = resp::check(source, &config)?;
    let resp = config.resp().listen.as_ref().map(|address| format!(", {address} (Redis)"));
    let ports = format!("{} (HTTP){}", app.http, resp.unwrap_or_default());
    let settings = settings_table(&config, &app);
    if is_alone {
        warn_in_use([tcp, resp_in_use]);
        return Ok(format!(
            "{source} is valid: a node without a cluster\n  listens  {ports}\n\n{settings}"
        ));
    }
    let identity = config.identity()?;
    config.token_keys()?;
    warn_in_use([config.try_start(&identity)?, tcp, resp_in_use]);
    let revocation = config.revocation();
    if let Some(list) = &revocation.given {
        let failed = |error| format!("{source}: tls.revoked: {error}");
        identity.check_revocations(list).map_err(failed)?;
        if revocation.kept.is_none() {
            eprintln!(
                "warning: without persistence.dir or node.data_dir this node forgets revoked \
                 certificates when it stops; set one, or put each new list into tls.revoked on every \
                 node"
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
         listens  {} (QUIC, UDP), {ports}\n\n{settings}",
        config.cluster().name,
        if config.has_secret() { "the cluster's secret" } else { "certificate files" },
        config.replication().describe_mode(),
        others(config.cluster()),
        config.node().listen,
    ))
}

/// One line for each key, with its value and its source. The keys that the user has set come first.
fn settings_table(config: &Config, app: &App) -> String {
    let mut settings = vec![
        config.effective_setting("app.contract", app.contract.to_string()),
        config.effective_setting("app.example", app.example.to_string()),
        config.effective_setting("app.http", format!("\"{}\"", app.http)),
    ];
    settings.extend(config.effective_settings());
    let mut lines = Vec::new();
    let mut defaults = Vec::new();
    for setting in settings {
        let assignment = format!("{} = {}", setting.key, setting.value);
        let line = format!("{assignment:<48} # {}", setting.source);
        // A node without a cluster has further defaults, in a layer of that name.
        if matches!(setting.source.as_str(), "default" | "defaults") {
            defaults.push(line);
        } else {
            lines.push(line);
        }
    }
    if !lines.is_empty() {
        lines.push(String::new());
    }
    lines.extend(defaults);
    lines.join("\n")
}

fn warn_in_use(ports: impl IntoIterator<Item = Option<String>>) {
    for in_use in ports.into_iter().flatten() {
        eprintln!("warning: {in_use}; the node cannot start until that process has stopped");
    }
}

/// The line about the other nodes.
fn others(cluster: &ClusterSection) -> String {
    if cluster.is_fixed() {
        let members = cluster.members.iter().map(|(name, address)| format!("{name} at {address}"));
        return format!("members  {}", members.collect::<Vec<_>>().join(", "));
    }
    let seeds: Vec<String> = cluster.seeds.iter().map(ToString::to_string).collect();
    let seeds = match (seeds.is_empty(), cluster.expect) {
        (true, 1) => "alone    until others join".to_owned(),
        (true, _) => "seeds    none, so the others must name this node".to_owned(),
        (false, _) => format!("seeds    {}", seeds.join(", ")),
    };
    match cluster.expect {
        1 => seeds,
        expect => format!("{seeds}\n  expects  {expect} nodes to bootstrap a cluster"),
    }
}
