//! The tables of the configuration, and errors for unknown keys.

use std::collections::BTreeSet;

use ::config::Value;

use super::error::{Fault, Problem};
use super::nearest::nearest;
use super::source::{Layers, table_of, truncate};

/// The section of the embedding program; accepts any key.
pub(super) const APP: &str = "app";

/// The only table whose keys are names.
pub(super) const MEMBERS: &str = "cluster.members";

/// Keys that are tables and cannot be set as a whole.
pub(super) const TABLES: [&str; 11] = [
    "node",
    "cluster",
    MEMBERS,
    "replication",
    "session",
    "session.cookie",
    "tls",
    "limits",
    "persistence",
    "resp",
    APP,
];

/// A problem for each key that is not `known`, and for each section that is not a table.
pub(super) fn unknown(layers: &Layers, known: &BTreeSet<&str>) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut pending = entries("", layers.root());
    while let Some((key, value)) = pending.pop() {
        if known.contains(&*key) {
            continue;
        }
        if !TABLES.contains(&&*key) {
            // The value is not shown, because it may be a secret.
            let value_source = layers.source_of(&key, value);
            let fault = fault(&key, known);
            problems.push(Problem { value_source, key, value: None, fault });
        } else if table_of(value).is_some() {
            pending.extend(entries(&key, value));
        } else {
            problems.push(layers.problem(&key, layers.shown(&key), Fault::must_be("a table")));
        }
    }
    problems.sort_by(|one, other| one.key.cmp(&other.key));
    problems
}

/// The full keys and values in a table.
fn entries<'a>(key: &str, table: &'a Value) -> Vec<(String, &'a Value)> {
    let entries = table_of(table).into_iter().flatten();
    entries.map(|(name, value)| (join(key, name), value)).collect()
}

fn fault(key: &str, known: &BTreeSet<&str>) -> Fault {
    if key == "session.cookie.http_only" {
        return Fault::Refused("it is always on, so that no script can read the session's id");
    }
    let nearest = nearest(key, known.iter().copied().chain(TABLES));
    Fault::UnknownKey { nearest: nearest.map(str::to_owned) }
}

/// The full key of `name` in `table`. A name that contains a dot or a line break is still one name;
/// it is shown in quotes.
pub(super) fn join(table: &str, name: &str) -> String {
    let is_plain = !name.contains(|letter: char| letter == '.' || letter.is_control());
    let name = if is_plain { truncate(name) } else { truncate(&format!("{name:?}")) };
    if table.is_empty() { name } else { format!("{table}.{name}") }
}
