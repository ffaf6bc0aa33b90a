//! Checks that each published package has what crates.io and docs.rs show.

use super::Finding;
use super::manifest::parse_all;
use super::tree::Tree;

const FILES: [&str; 3] = ["README.md", "LICENSE-MIT", "LICENSE-APACHE"];

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    // Invalid manifests are reported by the check of crate edges.
    for (manifest, table) in parse_all(tree).0 {
        // The key `publish` only ever turns it off.
        let Some(package) = table.get("package").filter(|it| it.get("publish").is_none()) else {
            continue;
        };
        let mut report = |message| findings.push(Finding::new(&manifest.path, 0, message));
        let file = |name| tree.file(&manifest.path.replace("Cargo.toml", name));
        for name in FILES.into_iter().filter(|name| file(name).is_none()) {
            report(format!("a published package needs its own {name}"));
        }
        if package.get("metadata").and_then(|it| it.get("docs")?.get("rs")).is_none() {
            report("a published package needs [package.metadata.docs.rs]".to_owned());
        }
        let readme = file("README.md").map_or("", |readme| &readme.text);
        if readme.split("](").skip(1).any(|target| !target.starts_with("https://")) {
            report("its README.md has a relative link, which breaks on crates.io".to_owned());
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::tree::planted;
    use super::*;

    #[test]
    fn a_published_package_needs_its_files_and_absolute_links() {
        let count = |manifest: &str, readme: &str| {
            check(&planted(&[
                ("a/Cargo.toml", manifest),
                ("a/README.md", readme),
                ("a/LICENSE-MIT", ""),
            ]))
            .len()
        };
        assert_eq!(count("[package]\npublish = false", "[a](../b.md)"), 0);
        assert_eq!(count("[package.metadata.docs.rs]", "[a](https://docs.rs/a)"), 1);
        assert_eq!(count("[package]", "[a](../b.md)"), 3);
    }
}
