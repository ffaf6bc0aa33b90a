//! Checks that relative links in documents lead to a file, and to a heading in it.

use super::Finding;
use super::tree::{File, Tree};

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    // Markdown below `src` is part of the API documentation, whose links rustdoc checks.
    for file in tree.ending(".md").filter(|file| !file.path.contains("/src/")) {
        for (number, line) in prose(file) {
            let targets = line.split("](").skip(1).filter_map(|rest| rest.split(')').next());
            for target in targets.filter(|target| is_broken(tree, file, target)) {
                findings.push(Finding::new(
                    &file.path,
                    number,
                    format!("`{target}` leads nowhere"),
                ));
            }
        }
    }
    findings
}

fn is_broken(tree: &Tree, from: &File, target: &str) -> bool {
    // The tree has text files only.
    if target.contains("://") || target.ends_with(".png") {
        return false;
    }
    let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
    let file = if path.is_empty() { Some(from) } else { tree.file(&resolve(&from.path, path)) };
    let Some(file) = file else {
        return true;
    };
    !anchor.is_empty() && !prose(file).filter_map(|(_, line)| slug(line)).any(|slug| slug == anchor)
}

/// The numbered lines outside of code blocks.
fn prose(file: &File) -> impl Iterator<Item = (usize, &str)> {
    let mut is_code = false;
    file.numbered().filter(move |(_, line)| {
        is_code ^= line.trim_start().starts_with("```");
        !is_code
    })
}

/// The path from the root to `relative`, which starts in the folder of the file `from`.
fn resolve(from: &str, relative: &str) -> String {
    let mut parts: Vec<&str> = from.split('/').collect();
    parts.pop();
    for part in relative.split('/') {
        if part != ".." || parts.pop().is_none() {
            parts.push(part);
        }
    }
    parts.join("/")
}

/// The anchor that GitHub gives a heading; `None` for other lines.
fn slug(line: &str) -> Option<String> {
    let title = line.strip_prefix('#')?.trim_start_matches('#').trim().to_lowercase();
    let kept = title.chars().filter(|letter| letter.is_alphanumeric() || " -_".contains(*letter));
    Some(kept.collect::<String>().replace(' ', "-"))
}

#[cfg(test)]
mod tests {
    use super::super::tree::planted;
    use super::*;

    fn messages(text: &str) -> Vec<String> {
        let readme = "# A node's key: `cert`\n\n```sh\n# comment\n```\n";
        let tree = planted(&[("README.md", readme), ("docs/a.md", text)]);
        check(&tree).into_iter().map(|finding| finding.message).collect()
    }

    #[test]
    fn links_to_files_headings_and_other_sites_are_accepted() {
        let text =
            "# Top\n[a](../README.md#a-nodes-key-cert), [b](#top), [c](https://example.org)\n";
        assert!(messages(text).is_empty());
    }

    #[test]
    fn a_missing_file_or_heading_is_found() {
        for target in ["README.md", "../../README.md", "../README.md#comment", "#top"] {
            assert_eq!(messages(&format!("[a]({target})")), [format!("`{target}` leads nowhere")]);
        }
    }
}
