//! Checks that the shell blocks of documents work as pasted, also in zsh, the shell of macOS.

use super::Finding;
use super::tree::Tree;

/// Text that bash and an interactive zsh read differently, and the remedy.
const TRAPS: [(&str, &str); 3] = [
    (" #", "zsh passes a comment on as arguments; move the comment out of the block"),
    (" alias ", "zsh ignores an alias in the block that defines it; define a function"),
    ("$(jobs", "zsh does not print the process ids of its jobs like this; use pkill"),
];

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for file in tree.ending(".md") {
        let mut is_shell = false;
        for (number, line) in file.numbered() {
            if let Some(language) = line.trim_start().strip_prefix("```") {
                is_shell = matches!(language, "sh" | "bash" | "shell");
            }
            for (trap, remedy) in TRAPS {
                if is_shell && format!(" {line}").contains(trap) {
                    findings.push(Finding::new(&file.path, number, remedy));
                }
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::tree::planted;
    use super::*;

    #[test]
    fn traps_are_found_in_shell_blocks_only() {
        let page = "```sh\nls # all\n# next\nalias l=ls\ncurl a#b\n```\n# Title\n```toml\n# a\n```";
        let findings = check(&planted(&[("a.md", page)]));
        assert_eq!(findings.iter().map(|finding| finding.line).collect::<Vec<_>>(), [2, 3, 4]);
    }
}
