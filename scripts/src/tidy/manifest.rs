//! Crate edges: which crates of the workspace may depend on each other, and which external crates
//! only one of them may use. These tables are the only definition.

use toml::{Table, Value};

use super::Finding;
use super::tree::{File, Tree};

/// Each crate of the workspace with the workspace crates that it may use, including tests and
/// builds. Add a new edge in a separate commit that explains it.
const EDGES: [(&str, &[&str]); 26] = [
    ("session", &[]),
    ("protocol", &["session"]),
    ("transport", &["support"]),
    ("membership-machine", &["session", "protocol"]),
    ("membership", &["session", "protocol", "membership-machine"]),
    ("mutation", &[]),
    ("protocol-sim", &["session", "protocol", "mutation"]),
    ("keyspace", &["session", "protocol"]),
    (
        "replica",
        &[
            "session",
            "protocol",
            "membership",
            "membership-machine",
            "transport",
            "keyspace",
            "support",
        ],
    ),
    ("replica-stores", &["replica", "session-conformance"]),
    ("session-conformance", &[]),
    ("races", &["replica", "replica-stores", "session-conformance"]),
    ("resp", &[]),
    ("migration", &["keyspace", "replica", "resp"]),
    ("resp-server", &["keyspace", "migration", "replica", "resp"]),
    ("service", &["replica"]),
    ("node", &["migration", "replica", "resp-server", "service", "transport", "support"]),
    (
        "processes",
        &[
            "session",
            "protocol",
            "membership",
            "membership-machine",
            "replica",
            "node",
            "transport",
            "support",
        ],
    ),
    ("virtual-os", &[]),
    (
        "cluster-sim",
        &[
            "protocol",
            "replica",
            "resp-server",
            "service",
            "transport",
            "support",
            "virtual-os",
            "mutation",
        ],
    ),
    ("rust-apps", &[]),
    ("support", &[]),
    ("bench", &["session", "protocol", "protocol-sim", "replica", "virtual-os"]),
    ("benchmarks", &["bench", "processes", "replica", "replica-stores", "service"]),
    ("fuzz", &["session", "protocol", "membership", "membership-machine", "replica", "resp"]),
    ("scripts", &[]),
];

/// Folders whose packages have other names, mostly because a name was taken on crates.io.
const PACKAGES: [(&str, &str); 13] = [
    ("session", "replica-session"),
    ("protocol", "replica-protocol"),
    ("transport", "replica-transport"),
    ("membership", "replica-membership"),
    ("membership-machine", "replica-membership-machine"),
    ("replica", "replica-sessions"),
    ("keyspace", "replica-keyspace"),
    ("resp", "replica-resp"),
    ("migration", "replica-migration"),
    ("resp-server", "replica-resp-server"),
    ("service", "replica-service"),
    ("node", "replica-node"),
    ("support", "replica-test-support"),
];

/// External crates that only one crate may use.
const FENCED: [(&str, &str); 10] = [
    ("openraft", "membership"),
    ("openraft-rt-tokio", "membership"),
    ("quinn", "transport"),
    ("quinn-proto", "transport"),
    ("rustls", "transport"),
    ("rustls-webpki", "transport"),
    ("rcgen", "transport"),
    ("config", "replica"),
    ("bincode", "protocol"),
    ("mlua", "resp-server"),
];

/// The lints of the workspace forbid unsafe code. This crate of the tests has its own.
const WITH_UNSAFE_CODE: &str = "virtual-os";

const ROOT: &str = "Cargo.toml";
const SECTIONS: [&str; 3] = ["dependencies", "dev-dependencies", "build-dependencies"];

/// An entry of a dependency section.
pub(super) struct Dependency<'a> {
    /// Name of the package, even if it is renamed locally; for our own, the name of its folder.
    pub(super) package: String,
    pub(super) section: &'static str,
    pub(super) value: &'a Value,
}

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let (manifests, mut findings) = parse_all(tree);
    let empty = Table::new();
    let root =
        manifests.iter().find(|(file, _)| file.path == ROOT).map_or(&empty, |(_, table)| table);
    for (file, table) in manifests.iter().filter(|(_, table)| table.contains_key("package")) {
        findings.extend(check_package(file, table, root));
    }
    findings
}

/// All valid `Cargo.toml` files, and findings for the invalid ones.
pub(super) fn parse_all(tree: &Tree) -> (Vec<(&File, Table)>, Vec<Finding>) {
    let mut manifests = Vec::new();
    let mut findings = Vec::new();
    for file in tree.ending(ROOT) {
        match file.text.parse::<Table>() {
            Ok(table) => manifests.push((file, table)),
            Err(error) => findings.push(Finding::new(&file.path, 0, error.message())),
        }
    }
    (manifests, findings)
}

fn check_package(file: &File, table: &Table, root: &Table) -> Vec<Finding> {
    let owner = folder_of(&file.path);
    let name = table.get("package").and_then(|package| package.get("name")?.as_str());
    if name != Some(package_of(owner)) {
        let message = format!("the package must be named `{}`", package_of(owner));
        return vec![Finding::new(&file.path, 0, message)];
    }
    let Some((_, allowed)) = EDGES.iter().find(|(name, _)| *name == owner) else {
        let message = format!("`{owner}` is missing in the table of crate edges");
        return vec![Finding::new(&file.path, 0, message)];
    };
    let mut findings = Vec::new();
    if owner != WITH_UNSAFE_CODE && !takes_workspace_lints(table) {
        findings.push(Finding::new(&file.path, 0, "`[lints] workspace = true` is missing"));
    }
    for dependency in dependencies(table, root) {
        // The tests of a crate may enable its own features.
        let is_itself = dependency.package == owner;
        if !is_itself && let Some(message) = edge_violation(owner, allowed, &dependency.package) {
            findings.push(Finding::new(&file.path, 0, message));
        }
    }
    findings
}

fn edge_violation(owner: &str, allowed: &[&str], package: &str) -> Option<String> {
    let is_ours = EDGES.iter().any(|(name, _)| *name == package);
    if is_ours && !allowed.contains(&package) {
        return Some(format!("`{owner}` must not depend on `{package}`"));
    }
    let (_, keeper) = FENCED.iter().find(|(fenced, _)| *fenced == package)?;
    (*keeper != owner).then(|| format!("only `{keeper}` may depend on `{package}`"))
}

/// All dependencies of a package, including those of single targets.
pub(super) fn dependencies<'a>(table: &'a Table, root: &Table) -> Vec<Dependency<'a>> {
    let targets = table.get("target").and_then(Value::as_table);
    let scopes = targets.into_iter().flat_map(Table::values).filter_map(Value::as_table);
    let mut found = Vec::new();
    for scope in std::iter::once(table).chain(scopes) {
        for section in SECTIONS {
            let entries = scope.get(section).and_then(Value::as_table).into_iter().flatten();
            found.extend(entries.map(|(name, value)| Dependency {
                package: package_name(name, value, root),
                section,
                value,
            }));
        }
    }
    found
}

/// The name of the package in this folder.
fn package_of(folder: &str) -> &str {
    PACKAGES.iter().find(|(of, _)| *of == folder).map_or(folder, |(_, package)| package)
}

/// Resolves `name = { package = "…" }`, here or in the workspace table. Our own packages are called by
/// their folders.
fn package_name(name: &str, value: &Value, root: &Table) -> String {
    let shared = || root.get("workspace")?.get("dependencies")?.get(name);
    let renamed = |value: &Value| Some(value.get("package")?.as_str()?.to_owned());
    let package = renamed(value).or_else(|| renamed(shared()?)).unwrap_or_else(|| name.to_owned());
    let ours = PACKAGES.iter().find(|(_, ours)| *ours == package);
    ours.map_or(package, |(folder, _)| (*folder).to_owned())
}

fn takes_workspace_lints(table: &Table) -> bool {
    let workspace = table.get("lints").and_then(|lints| lints.get("workspace"));
    workspace.and_then(Value::as_bool) == Some(true)
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

/// Name of the folder that contains the file.
fn folder_of(path: &str) -> &str {
    let folder = parent(path);
    folder.rsplit_once('/').map_or(folder, |(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::super::tree::planted;
    use super::*;

    const LINTS: &str = "[lints]\nworkspace = true\n";

    fn messages(path: &str, package: &str, rest: &str) -> Vec<String> {
        let text = format!("[package]\nname = \"{}\"\n{LINTS}{rest}", package_of(package));
        let root = "[workspace.dependencies]\nwire = { package = \"bincode\", version = \"2\" }\n";
        let tree = planted(&[("Cargo.toml", root), (path, &text)]);
        check(&tree).into_iter().map(|finding| finding.message).collect()
    }

    #[test]
    fn an_edge_of_the_table_is_allowed() {
        let rest = "[dependencies]\nsession = { workspace = true }\nbincode = \"2\"\n";
        assert!(messages("crates/internal/protocol/Cargo.toml", "protocol", rest).is_empty());
    }

    #[test]
    fn an_edge_outside_the_table_is_found_in_every_section() {
        for section in ["dependencies", "dev-dependencies", "target.'cfg(unix)'.build-dependencies"]
        {
            let rest = format!("[{section}]\nprotocol = {{ workspace = true }}\n");
            let found = messages("crates/internal/session/Cargo.toml", "session", &rest);
            assert_eq!(found, ["`session` must not depend on `protocol`"], "{section}");
        }
    }

    #[test]
    fn a_fenced_crate_is_found_under_another_name() {
        let here = "[dependencies]\nq = { package = \"quinn\", version = \"0.11\" }\n";
        assert_eq!(
            messages("crates/replica/Cargo.toml", "replica", here),
            ["only `transport` may depend on `quinn`"]
        );
        let shared = "[dependencies]\nwire = { workspace = true }\n";
        assert_eq!(
            messages("crates/internal/session/Cargo.toml", "session", shared),
            ["only `protocol` may depend on `bincode`"]
        );
    }

    #[test]
    fn unknown_misnamed_and_unlinted_packages_are_found() {
        assert_eq!(
            messages("crates/cache/Cargo.toml", "cache", ""),
            ["`cache` is missing in the table of crate edges"]
        );
        assert_eq!(
            messages("crates/internal/session/Cargo.toml", "sessions", ""),
            ["the package must be named `replica-session`"]
        );
        let tree = planted(&[(
            "cluster-tests/protocol-sim/Cargo.toml",
            "[package]\nname = \"protocol-sim\"\n",
        )]);
        assert_eq!(check(&tree)[0].message, "`[lints] workspace = true` is missing");
    }

    #[test]
    fn a_broken_manifest_is_a_finding() {
        let tree = planted(&[("cluster-tests/protocol-sim/Cargo.toml", "[package\n")]);
        assert_eq!(check(&tree).len(), 1);
    }
}
