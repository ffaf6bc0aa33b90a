//! Checks that published packages require the versions in `Cargo.lock`. No test builds an older
//! one, which may lack a function or a feature.

use toml::{Table, Value};

use super::Finding;
use super::manifest::parse_all;
use super::tree::Tree;

const ROOT: &str = "Cargo.toml";

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    outdated(tree).unwrap_or_else(|| {
        vec![Finding::new(ROOT, 0, "cannot compare [workspace.dependencies] with Cargo.lock")]
    })
}

fn outdated(tree: &Tree) -> Option<Vec<Finding>> {
    let root: Table = tree.file(ROOT)?.text.parse().ok()?;
    let lock: Table = tree.file("Cargo.lock")?.text.parse().ok()?;
    let locked = lock.get("package")?.as_array()?;
    let manifests = parse_all(tree).0;
    let mut findings = Vec::new();
    for (key, dependency) in root.get("workspace")?.get("dependencies")?.as_table()? {
        if !manifests.iter().any(|(_, manifest)| publishes_with(manifest, key)) {
            continue;
        }
        let name = text(dependency, "package").unwrap_or(key);
        let required = dependency.as_str().or_else(|| text(dependency, "version"))?;
        let is_locked = locked
            .iter()
            .filter(|package| text(package, "name") == Some(name))
            .filter_map(|package| text(package, "version")?.split('+').next())
            .any(|version| version == required.trim_start_matches('='));
        if !is_locked {
            let message =
                format!("{key} {required} is not tested; write the version in Cargo.lock");
            findings.push(Finding::new(ROOT, 0, message));
        }
    }
    Some(findings)
}

/// True if users of this package get the dependency, on any system.
fn publishes_with(manifest: &Table, key: &str) -> bool {
    let is_published = manifest.get("package").is_some_and(|it| it.get("publish").is_none());
    let targets = manifest.get("target").and_then(Value::as_table).into_iter().flatten();
    let of_targets = targets.filter_map(|(_, target)| target.get("dependencies"));
    is_published && of_targets.chain(manifest.get("dependencies")).any(|it| it.get(key).is_some())
}

fn text<'a>(table: &'a Value, key: &str) -> Option<&'a str> {
    table.get(key)?.as_str()
}

#[cfg(test)]
mod tests {
    use super::super::tree::planted;
    use super::*;

    #[test]
    fn users_get_no_older_dependency_than_the_tests() {
        let count = |required: &str, section: &str| {
            check(&planted(&[
                (ROOT, &format!("workspace.dependencies.tls = {required}")),
                ("Cargo.lock", "[[package]]\nname = 'tls'\nversion = '0.23.46'"),
                ("a/Cargo.toml", &format!("[package]\n[{section}]\ntls.workspace = true")),
            ]))
            .len()
        };
        assert_eq!(count("'0.23'", "dependencies"), 1);
        assert_eq!(count("'0.23'", "target.'cfg(unix)'.dependencies"), 1);
        assert_eq!(count("'0.23'", "dev-dependencies"), 0);
        assert_eq!(count("{ version = '=0.23.46' }", "dependencies"), 0);
    }
}
