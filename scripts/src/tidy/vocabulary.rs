//! Checks that some identifiers occur only in one place: the names of fenced crates, and the names
//! of the replication modes. Comments are ignored.

use super::Finding;
use super::rust_source::Word;
use super::tree::Tree;

struct Fence {
    /// Name in the finding.
    word: &'static str,
    is_match: fn(&Word<'_>, &str) -> bool,
    /// Path prefixes where it is allowed.
    places: &'static [&'static str],
    /// True if tests may use it anywhere.
    is_free_in_tests: bool,
}

const WIRE: &[&str] = &["crates/internal/protocol/src/codec", "crates/internal/protocol/src/wire"];
const MEMBERSHIP: &[&str] = &["crates/internal/membership/"];
const TRANSPORT: &[&str] = &["crates/internal/transport/"];
const QUIC: &[&str] =
    &["crates/internal/transport/", "cluster-tests/comparisons/benchmarks/src/quic"];
const TLS: &[&str] = &[QUIC[0], QUIC[1], "crates/internal/resp-server/src/migration/stream"];

const FENCES: [Fence; 10] = [
    named("bincode", WIRE),
    named("openraft", MEMBERSHIP),
    named("quinn", QUIC),
    named("quinn_proto", TRANSPORT),
    named("rustls", TLS),
    named("webpki", TRANSPORT),
    named("rcgen", QUIC),
    named("hashbrown", &["crates/internal/protocol/src/store"]),
    Fence {
        word: "mode",
        is_match: says_mode,
        places: &[
            "cluster-tests/",
            "crates/node/",
            "crates/replica/src/config",
            "crates/replica/tests/config",
            "crates/replica/tests/loopback/users",
        ],
        is_free_in_tests: false,
    },
    Fence {
        word: "copies",
        is_match: reads_copies,
        places: &[
            "crates/internal/protocol/src/membership/placement",
            "crates/replica/src/config",
            "cluster-tests/protocol-sim/",
        ],
        is_free_in_tests: true,
    },
];

const fn named(word: &'static str, places: &'static [&'static str]) -> Fence {
    Fence { word, is_match: is_named, places, is_free_in_tests: false }
}

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (file, rust) in tree.rust().filter(|(file, _)| !file.path.starts_with("scripts/")) {
        for fence in &FENCES {
            if fence.places.iter().any(|place| file.path.starts_with(place)) {
                continue;
            }
            let message = format!("`{}` belongs to {} only", fence.word, fence.places.join(", "));
            for word in rust.words().filter(|word| (fence.is_match)(word, fence.word)) {
                if !(fence.is_free_in_tests && (file.is_test() || rust.is_test_line(word.line))) {
                    findings.push(Finding::new(&file.path, word.line, &message));
                }
            }
        }
    }
    findings
}

fn is_named(word: &Word<'_>, name: &str) -> bool {
    word.text == name
}

/// Any identifier that contains the word, except for file permissions.
fn says_mode(word: &Word<'_>, name: &str) -> bool {
    let plural = format!("{name}s");
    let is_said = name_parts(word.text).iter().any(|hump| *hump == name || *hump == plural);
    is_said && !is_permission(word)
}

/// The standard library uses the word for permissions: `options.mode(bits)`,
/// `Permissions::from_mode(bits)` and `permissions().mode()`. Our code has no setter, so a call
/// with arguments is not our mode.
fn is_permission(word: &Word<'_>) -> bool {
    let before = word.before.trim_end();
    let sets = before.ends_with(['.', ':']) && word.after.starts_with('(');
    before.ends_with("permissions().") || sets && !word.after.starts_with("()")
}

/// A field or method with this name; constructing a view does not count.
fn reads_copies(word: &Word<'_>, name: &str) -> bool {
    word.text == name && word.before.trim_end().ends_with('.')
}

/// The parts of `snake_case` and `CamelCase` names in lower case.
fn name_parts(name: &str) -> Vec<String> {
    let mut name_parts = vec![String::new()];
    let mut was_lower = false;
    for character in name.chars() {
        if character == '_' || (character.is_uppercase() && was_lower) {
            name_parts.push(String::new());
        }
        was_lower = character.is_lowercase();
        if let (Some(hump), true) = (name_parts.last_mut(), character != '_') {
            hump.extend(character.to_lowercase());
        }
    }
    name_parts
}

#[cfg(test)]
mod tests {
    use super::super::tree::planted;
    use super::*;

    fn findings(path: &str, code: &str) -> usize {
        check(&planted(&[(path, code)])).len()
    }

    #[test]
    fn a_fenced_crate_is_named_in_its_place_only() {
        assert_eq!(
            findings("crates/internal/protocol/src/message.rs", "#[derive(bincode::Encode)]"),
            1
        );
        assert_eq!(findings("crates/internal/protocol/tests/golden.rs", "use bincode::config;"), 1);
        assert_eq!(findings("crates/internal/protocol/src/wire.rs", "use bincode::config;"), 0);
        assert_eq!(findings("crates/replica/src/driver.rs", "use quinn::Endpoint; use rustls;"), 2);
        assert_eq!(findings("crates/replica/src/driver.rs", "// quinn\nlet a = \"rustls\";"), 0);
    }

    #[test]
    fn the_mode_is_named_in_the_configuration_only() {
        for code in ["let mode = 1;", "enum ReplicationMode {}", "fn set_mode(x: u8) {}", "modes()"]
        {
            assert_eq!(findings("crates/replica/src/driver.rs", code), 1, "{code}");
            assert_eq!(findings("crates/replica/src/config/file.rs", code), 0, "{code}");
        }
        assert_eq!(
            findings("cluster-tests/protocol-sim/src/model.rs", "struct Model; let modern = 1;"),
            0
        );
    }

    #[test]
    fn permissions_of_files_are_not_the_mode() {
        let code = "options.mode(bits); Permissions::from_mode(0o700); file.permissions().mode();";
        assert_eq!(findings("crates/internal/transport/src/identity.rs", code), 0);
    }

    #[test]
    fn copies_are_read_by_placement_only() {
        assert_eq!(findings("crates/internal/protocol/src/repair.rs", "if view.copies > 2 {}"), 1);
        assert_eq!(
            findings("crates/internal/protocol/src/membership/view.rs", "View { copies: 3 }"),
            0
        );
        assert_eq!(
            findings("crates/internal/protocol/src/membership/placement.rs", "view.copies"),
            0
        );
        let test = "#[cfg(test)]\nmod tests {\n fn a() { view.copies; }\n}\n";
        assert_eq!(findings("crates/internal/protocol/src/membership/view.rs", test), 0);
    }
}
