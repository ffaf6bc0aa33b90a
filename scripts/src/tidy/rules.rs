//! Checks citations of protocol rules. `docs/internals/protocol.md` gives each rule an id and a name. Code
//! that implements a rule says `Rule merge-needs-base (R3)`, a test of it says `Tests rule
//! merge-needs-base (R3)`. Every implemented rule needs both.

use std::collections::{BTreeMap, BTreeSet};

use super::Finding;
use super::rust_source::RustSource;
use super::tree::{File, Tree};

const DOCUMENT: &str = "docs/internals/protocol.md";
const LATER: &str = "(later)";

struct Rule<'a> {
    line: usize,
    name: &'a str,
    is_later: bool,
}

/// A citation of a rule.
struct Citation<'a> {
    path: &'a str,
    line: usize,
    id: &'a str,
    name: Option<&'a str>,
    side: Side,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Code,
    Test,
    /// `Tests rule` outside of a test, or `Rule` in a test: does not count.
    Neither,
}

/// Finds nothing if the document does not exist.
pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let Some(document) = tree.file(DOCUMENT) else {
        return Vec::new();
    };
    let (rules, mut findings) = rules(document);
    let files = tree.rust().filter(|(file, _)| !file.path.starts_with("scripts/"));
    let citations: Vec<_> = files.flat_map(|(file, rust)| citations(file, rust)).collect();
    for Citation { path, line, id, name, .. } in &citations {
        let message = match (rules.get(id), name) {
            (None, _) => format!("{DOCUMENT} has no rule {id}"),
            (Some(rule), Some(name)) if rule.name != *name => {
                format!("rule {id} is `{}`, not `{name}`", rule.name)
            }
            (Some(_), _) => continue,
        };
        findings.push(Finding::new(path, *line, message));
    }
    for (side, words) in [(Side::Code, "code says `Rule"), (Side::Test, "test says `Tests rule")] {
        let cited: BTreeSet<&str> =
            citations.iter().filter(|cited| cited.side == side).map(|cited| cited.id).collect();
        for (id, rule) in rules.iter().filter(|(id, rule)| !rule.is_later && !cited.contains(*id)) {
            let message = format!("no {words} {} ({id})`", rule.name);
            findings.push(Finding::new(DOCUMENT, rule.line, message));
        }
    }
    findings
}

/// The rules by id: paragraphs that begin with `**R3 merge-needs-base**`.
fn rules(document: &File) -> (BTreeMap<&str, Rule<'_>>, Vec<Finding>) {
    let (mut rules, mut findings) = (BTreeMap::new(), Vec::new());
    for (line, text) in document.numbered() {
        let bold = text.strip_prefix("**").and_then(|text| text.split_once("**"));
        let Some((title, rest)) = bold else {
            continue;
        };
        let (id, name) = title.split_once(' ').unwrap_or((title, ""));
        if !is_id(id.trim_end_matches(['.', ':'])) {
            continue;
        }
        if !is_id(id) || !is_name(name) {
            let message = format!("`**{title}**`: a rule begins with `**R3 merge-needs-base**`");
            findings.push(Finding::new(DOCUMENT, line, message));
        }
        let is_later = rest.trim_start().starts_with(LATER);
        if rules.insert(id, Rule { line, name, is_later }).is_some() {
            findings.push(Finding::new(DOCUMENT, line, format!("rule {id} is there twice")));
        }
    }
    (rules, findings)
}

/// `R3`, `V10`, or a single letter such as `U`.
fn is_id(text: &str) -> bool {
    let digits = text.trim_start_matches(|letter: char| letter.is_ascii_uppercase());
    let letters = text.len() - digits.len();
    let is_number = digits.len() <= 2 && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_number && (letters == 1 || (2..=3).contains(&letters) && !digits.is_empty())
}

/// Lower-case words joined by hyphens: `merge-needs-base`.
fn is_name(text: &str) -> bool {
    let words: Vec<&str> = text.split('-').collect();
    let is_word = |word: &&str| !word.is_empty() && word.bytes().all(|b| b.is_ascii_lowercase());
    words.len() > 1 && words.iter().all(is_word)
}

fn citations<'a>(file: &'a File, rust: &'a RustSource) -> Vec<Citation<'a>> {
    // The checks of the simulator are tests of the protocol, although they are not test code.
    let is_checker = file.path.starts_with("cluster-tests/protocol-sim/");
    let mut citations = Vec::new();
    // A citation may continue on the next line of the comment.
    for block in rust.comments.chunk_by(|before, comment| before.line + 1 == comment.line) {
        let is_test = file.is_test() || rust.is_test_line(block[0].line);
        let words: Vec<(usize, &str)> = block
            .iter()
            .flat_map(|comment| comment.text.split_whitespace().map(|word| (comment.line, word)))
            .filter(|(_, word)| !matches!(*word, "//" | "///" | "//!"))
            .collect();
        for (position, &(line, word)) in words.iter().enumerate() {
            let word = word.trim_start_matches(|character: char| !character.is_alphanumeric());
            if !matches!(word, "Rule" | "rule" | "Rules" | "rules") {
                continue;
            }
            let says_tests = position > 0 && words[position - 1].1.ends_with("Tests");
            let side = match says_tests {
                true if is_test || is_checker => Side::Test,
                false if !is_test => Side::Code,
                _ => Side::Neither,
            };
            for (id, name) in listed_rules(&words[position + 1..]) {
                citations.push(Citation { path: &file.path, line, id, name, side });
            }
        }
    }
    citations
}

/// Id and name of each rule at the start of `words`. Lists may contain `,`, `and` and `or`.
fn listed_rules<'a>(words: &[(usize, &'a str)]) -> Vec<(&'a str, Option<&'a str>)> {
    let (mut found, mut name) = (Vec::new(), None);
    for (_, word) in words {
        let (core, tail) = core_and_tail(word);
        if is_id(core) {
            found.push((core, name.take()));
        } else if is_name(core) {
            name = Some(core);
        } else if !matches!(core, "and" | "or") {
            break;
        }
        if tail.starts_with(['.', ':', ';', ')']) {
            break;
        }
    }
    found
}

/// Splits `(R3).` into `R3` and `.`, and `R3's` into `R3` and `'s`.
fn core_and_tail(word: &str) -> (&str, &str) {
    let inner = word.strip_prefix('(').unwrap_or(word);
    let end = inner.find(|character: char| !character.is_alphanumeric() && character != '-');
    let (core, tail) = inner.split_at(end.unwrap_or(inner.len()));
    let is_enclosed = inner.len() < word.len();
    (core, if is_enclosed { tail.strip_prefix(')').unwrap_or(tail) } else { tail })
}

#[cfg(test)]
mod tests {
    use super::super::tree::planted;
    use super::*;

    const CODE: &str = "crates/internal/protocol/src/store/mod.rs";
    const TEST: &str = "crates/internal/protocol/tests/apply.rs";

    fn messages(files: &[(&str, &str)]) -> Vec<String> {
        check(&planted(files)).into_iter().map(|finding| finding.message).collect()
    }

    #[test]
    fn ids_are_distinguished_from_other_words() {
        assert!(["R3", "V10", "U", "INV1"].iter().all(|id| is_id(id)));
        assert!(["MUST", "HLC", "I-COV", "r3", "R3b", "R345", ""].iter().all(|id| !is_id(id)));
    }

    #[test]
    fn a_rule_with_both_citations_is_accepted() {
        let inline = "//! .\n// Rule old-is-dead (T2): why.\n#[cfg(test)]\nmod tests {\n \
            // Tests rules old-is-dead (T2) and\n // merge-needs-base (R3).\n}\n";
        let document = "# Rules\n\n**R3 merge-needs-base** A delta.\n\n\
            **T2 old-is-dead** Dead.\n\n**V4 two-views** (later) Views.\n";
        let files = [
            (DOCUMENT, document),
            (CODE, "//! It merges (rule merge-needs-base, R3).\n"),
            ("crates/internal/protocol/src/sweep.rs", inline),
        ];
        assert!(messages(&files).is_empty());
    }

    #[test]
    fn a_missing_citation_is_found_on_each_side() {
        let document = (DOCUMENT, "**R3 merge-needs-base** A delta.\n");
        let no_code = "no code says `Rule merge-needs-base (R3)`";
        let no_test = "no test says `Tests rule merge-needs-base (R3)`";
        assert_eq!(messages(&[document]), [no_code, no_test]);
        let code = (CODE, "//! .\n// Rules R3 and R3.\n// Tests rule R3\n");
        assert_eq!(messages(&[document, code]), [no_test]);
        let test = (TEST, "//! .\n// Rule R3.\n// Tests rule R3\n");
        assert_eq!(messages(&[document, test]), [no_code]);
    }

    #[test]
    fn an_unknown_rule_or_a_wrong_name_is_found() {
        let document = (DOCUMENT, "**R3 merge-needs-base** (later) A delta.\n");
        let code = "//! .\n// See rules R3, R4 and K2. Then B1.\n\n// Rule needs-base (R3).\n";
        let expected = [
            "docs/internals/protocol.md has no rule R4",
            "docs/internals/protocol.md has no rule K2",
            "rule R3 is `merge-needs-base`, not `needs-base`",
        ];
        assert_eq!(messages(&[document, (CODE, code)]), expected);
    }

    #[test]
    fn checkers_of_the_simulator_are_tests() {
        let document = (DOCUMENT, "**R3 merge-needs-base** A.\n");
        let code = (CODE, "//! Rule R3.\n");
        let checker = ("cluster-tests/protocol-sim/src/check.rs", "//! Tests rule R3.\n");
        assert!(messages(&[document, code, checker]).is_empty());
    }

    #[test]
    fn a_rule_written_twice_or_without_a_name_is_found() {
        let text = "**R3 a-b** (later)\n**R3 a-b** (later)\n**R4.** (later)\n**R5** (later)\n";
        let found = messages(&[(DOCUMENT, text)]);
        assert_eq!(found.len(), 3);
        assert_eq!(found[0], "rule R3 is there twice");
    }
}
