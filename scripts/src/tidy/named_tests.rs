//! Checks that the tests named in documents exist.

use std::collections::BTreeSet;

use super::Finding;
use super::tree::Tree;

/// Documents that name tests.
const DOCUMENTS: [&str; 2] = ["docs/internals/faults.md", "docs/reference/security.md"];

/// A name in backticks with at least this many underscores counts as the name of a test. Shorter
/// ones may be configuration keys.
const UNDERSCORES_MIN: usize = 3;

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let functions: BTreeSet<&str> = tree
        .rust()
        .flat_map(|(file, _)| file.text.lines())
        .filter_map(|line| line.split_once("fn ")?.1.split(['(', '<']).next())
        .collect();
    let mut findings = Vec::new();
    for file in DOCUMENTS.iter().filter_map(|path| tree.file(path)) {
        for (number, line) in file.numbered() {
            let names = line.split('`').skip(1).step_by(2).filter(|text| is_test_name(text));
            for name in names.filter(|name| !functions.contains(name)) {
                let message = format!("there is no test `{name}`");
                findings.push(Finding::new(&file.path, number, message));
            }
        }
    }
    findings
}

fn is_test_name(text: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    text.bytes().all(allowed) && text.matches('_').count() >= UNDERSCORES_MIN
}

#[cfg(test)]
mod tests {
    use super::super::tree::planted;
    use super::*;

    #[test]
    fn a_document_names_tests_that_exist() {
        let text = "`a_test_that_exists`, `a_test_that_does_not`, `idle_timeout`, `a-b`\n";
        let source = "//! Tests.\n\nfn a_test_that_exists() {}\n";
        let tree =
            planted(&[("docs/reference/security.md", text), ("a.rs", source), ("b.md", text)]);
        let expected = Finding::new(
            "docs/reference/security.md",
            1,
            "there is no test `a_test_that_does_not`",
        );
        assert_eq!(check(&tree), [expected]);
    }
}
