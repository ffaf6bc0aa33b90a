//! Checks that no statement is packed as in `let (a, b) = (x, y);`, except in tests.

use super::Finding;
use super::tree::Tree;

/// Files that are older than this check, with their numbers of such statements. When you rework
/// one, unpack them and delete its line.
const OLDER: &str = include_str!("packed_lets.txt");

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    check_except(tree, OLDER)
}

fn check_except(tree: &Tree, older: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (file, rust) in tree.rust().filter(|(file, _)| !file.is_test()) {
        let lets = rust.words().filter(|word| word.text == "let" && !rust.is_test_line(word.line));
        let lines: Vec<_> = lets.filter(|word| is_packed(word.after)).map(|it| it.line).collect();
        let allowed = allowance(older, &file.path);
        if lines.len() > allowed {
            let message = "give each variable its own `let`";
            findings.extend(lines.iter().map(|line| Finding::new(&file.path, *line, message)));
        } else if lines.len() < allowed {
            let message = format!("lower its number in packed_lets.txt to {}", lines.len());
            findings.push(Finding::new(&file.path, 0, message));
        }
    }
    findings
}

fn allowance(older: &str, path: &str) -> usize {
    let mut entries = older.lines().filter_map(|line| line.split_once(' '));
    let entry = entries.find(|(older_path, _)| *older_path == path);
    entry.and_then(|(_, count)| count.parse().ok()).unwrap_or(0)
}

/// `code` follows a `let`. A pattern that can fail, with `if` or `else`, tests several values at
/// once and is not packed.
fn is_packed(code: &str) -> bool {
    let after_value = || {
        let (_, value) = after_parentheses(code)?.split_once('=')?;
        after_parentheses(value)
    };
    after_value().is_some_and(|rest| rest.trim_start().starts_with(';'))
}

/// What follows the parentheses with which `code` begins.
fn after_parentheses(code: &str) -> Option<&str> {
    let inside = code.trim_start().strip_prefix('(')?;
    let mut depth = 1;
    for (position, character) in inside.char_indices() {
        match character {
            '(' => depth += 1,
            ')' if depth == 1 => return Some(&inside[position + 1..]),
            ')' => depth -= 1,
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::super::tree::planted;
    use super::*;

    fn findings(code: &str, older: &str) -> usize {
        check_except(&planted(&[("src/a.rs", &format!("fn f() {{\n{code}\n}}"))]), older).len()
    }

    #[test]
    fn two_values_in_one_statement_are_found() {
        for code in [
            "let (a, b) = (x, y);",
            "let (mut a, b) =\n(f(\")\"), g(1, 2));",
            "let (a, b): (u8, u8) = (1, 2);",
        ] {
            assert_eq!(findings(code, ""), 1, "{code}");
        }
    }

    #[test]
    fn a_tuple_from_elsewhere_and_a_pattern_that_can_fail_are_accepted() {
        for code in [
            "let (a, b) = pair();",
            "let (a, b) = (x + y).split();",
            "let (Some(a), Some(b)) = (x, y) else { return };",
            "if let (Some(a), true) = (x, y) {}",
            "let pair = (x, y);",
        ] {
            assert_eq!(findings(code, ""), 0, "{code}");
        }
    }

    #[test]
    fn an_older_file_has_exactly_its_number() {
        let packed = "let (a, b) = (x, y);";
        assert_eq!(findings(packed, "src/a.rs 1"), 0);
        assert_eq!(findings(&packed.repeat(2), "src/a.rs 1"), 2);
        assert_eq!(findings(packed, "src/a.rs 2"), 1);
    }
}
