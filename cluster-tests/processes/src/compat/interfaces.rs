//! Compares what scripts and dashboards depend on: configuration keys, subcommands, flags, routes,
//! metrics and JSON fields. Each is a line of text, and a released line may be missing only if
//! the changelog removes it, or if it is a field that the manual does not show.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Result, ensure};
use serde_json::Value;

use super::files::store_sessions;
use super::manual::{removed_names, shown_names, words};
use super::release::{Release, files_below};
use crate::client::Client;
use crate::cluster::{Cluster, Nodes as _, Setup};
use crate::node_program::NodeProgram;

const NODES: usize = 3;

/// Commands whose output with `--json` is compared.
const JSON_COMMANDS: [&str; 5] =
    ["status", "members", "sessions count", "sessions list --user=ada", "sessions end --user=ada"];

type Lines = BTreeSet<String>;

/// Fails with everything that `current` lacks. Returns a summary.
pub fn check(release: &Release, current: &NodeProgram) -> Result<String> {
    let routes = released_routes(release)?;
    let mut before = observe(&release.program()?, &routes)?;
    before.extend(keys_in(&fs::read_to_string(release.source().join("configs/node.toml"))?));
    let mut after = observe(current, &routes)?;
    after.extend(replica::Config::keys().iter().map(|key| format!("key {key}")));
    let shown = shown_names(release)?;
    before.retain(|line| field_name(line).is_none_or(|name| shown.contains(name)));
    let removed = removed_names(release)?;
    let mut missing: Vec<&str> = before.difference(&after).map(String::as_str).collect();
    missing.retain(|line| !words(line).any(|word| removed.contains(word)));
    ensure!(
        missing.is_empty(),
        "the release had:\n  {}\nKeep these, or name them in an entry of CHANGELOG.md that begins \
         with \"Removed: \"",
        missing.join("\n  ")
    );

    let mut counts = Vec::new();
    for kind in ["key", "command", "flag", "route", "metric", "field"] {
        let count = before.iter().filter(|line| line.starts_with(kind)).count();
        ensure!(count > 0, "found no {kind} in the release");
        counts.push(format!("{count} {kind}s"));
    }
    Ok(counts.join(", "))
}

/// The last name in the path of a field; `None` for another kind of line.
fn field_name(line: &str) -> Option<&str> {
    let path = match line.strip_prefix("type of ") {
        Some(typed) => typed.rsplit_once(": ")?.0,
        None => line.strip_prefix("field ")?,
    };
    let (_source, names) = path.rsplit_once(' ')?;
    words(names).last()
}

/// What `program` shows when it is used as the release could be.
fn observe(program: &NodeProgram, routes: &Lines) -> Result<Lines> {
    let mut lines = Lines::new();
    add_commands(program, &[], &mut lines)?;
    // `app.http` is in every generated configuration; this is the other released key of the program.
    let variables = &[("REPLICA__APP__CONTRACT", "true")];
    let mut cluster = Cluster::prepare(program, NODES, Setup { variables, ..Setup::default() })?;
    store_sessions(&mut cluster);
    cluster.start_nodes(0..NODES)?;
    cluster.wait_until_connected()?;
    let http = cluster.http(0);
    // Some fields and metrics have no value before the first heartbeats and the first election.
    cluster.wait_until("the status is complete", || {
        cluster.all(|status| {
            let mut peers = status["peers"].as_array().into_iter().flatten();
            status["leader"].is_string() && peers.all(|peer| peer["clock_offset_ms"].is_number())
        })
    })?;
    for route in routes {
        let status = Client::new().get(http, route)?.status;
        lines.insert(format!("route {route}, which answers {status} to a plain GET"));
    }
    let mut client = Client::logged_in(http, "ada")?;
    lines.extend(client.get_ok(http, "/metrics")?.body.lines().filter_map(metric));
    for route in ["/status.json", "/shop/state"] {
        add_fields(&format!("{route} "), &client.get_ok(http, route)?.json()?, &mut lines);
    }
    cluster.wait_until_converged()?;
    for command in JSON_COMMANDS {
        let words: Vec<&str> = command.split(' ').chain(["--json"]).collect();
        let output = serde_json::from_str(&cluster.operate(0, &words)?)?;
        add_fields(&format!("{command} --json "), &output, &mut lines);
    }
    Ok(lines)
}

/// Reads the help of a command and of its subcommands.
fn add_commands(program: &NodeProgram, command: &[&str], lines: &mut Lines) -> Result<()> {
    let name = command.join(" ");
    lines.insert(format!("command {name}"));
    let help = program.run([command, &["-h"]].concat())?;
    let mut section = "";
    for line in help.lines() {
        let mut words = line.split_whitespace().map(|word| word.trim_end_matches(','));
        if !line.starts_with(' ') {
            section = line;
        } else if section == "Commands:" {
            if let Some(word) = words.next().filter(|word| *word != "help") {
                add_commands(program, &[command, &[word]].concat(), lines)?;
            }
        } else {
            let flags = words.take_while(|word| word.starts_with('-'));
            lines.extend(flags.map(|flag| format!("flag {name} {flag}")));
        }
    }
    Ok(())
}

/// The keys of the library in a configuration file, including those that are commented out.
fn keys_in(text: &str) -> Lines {
    let mut keys = Lines::new();
    let mut section = "";
    for line in text.lines() {
        if line.starts_with('[') {
            section = line.trim_matches(['[', ']']);
        } else if let Some((key, _)) = line.trim_start_matches('#').split_once(" = ")
            && !key.contains(' ')
            && section != "app"
        {
            keys.insert(format!("key {section}.{key}"));
        }
    }
    keys
}

/// A router cannot list its routes, so they come from the source.
fn released_routes(release: &Release) -> Result<Lines> {
    let mut files = files_below(&release.source().join("crates/internal/service/src"))?;
    files.push(release.source().join("crates/replica/src/web/health.rs"));
    let mut routes = Lines::new();
    for file in files {
        let text = fs::read_to_string(file)?;
        for before in [".route(\"/", "const HEALTH: &str = \"/", "const LIVE: &str = \"/"] {
            let paths = text.split(before).skip(1).filter_map(|rest| rest.split('"').next());
            routes.extend(paths.map(|path| format!("/{path}")));
        }
    }
    Ok(routes)
}

/// The type of a metric, or its name and labels without the value.
fn metric(line: &str) -> Option<String> {
    let described = match line.strip_prefix("# ") {
        Some(comment) => comment.strip_prefix("TYPE ")?,
        None => line.rsplit_once(' ')?.0,
    };
    Some(format!("metric {described}"))
}

/// Adds the path and the type of each value. `null` stands for any type.
fn add_fields(path: &str, value: &Value, lines: &mut Lines) {
    lines.insert(format!("field {path}"));
    let kind = match value {
        Value::Null => return,
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(items) => {
            return items.iter().for_each(|item| add_fields(&format!("{path}[]"), item, lines));
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                add_fields(&format!("{path}.{name}"), field, lines);
            }
            return;
        }
    };
    // Whether there is an error to report differs from run to run.
    if !path.ends_with(".error") {
        lines.insert(format!("type of {path}: {kind}"));
    }
}
