//! What the manual of a release teaches, and what the changelog takes back.

use std::collections::BTreeSet;
use std::fs;

use anyhow::Result;

use super::release::{Release, files_below};

/// The folders with the pages for users. The README belongs to them.
const FOLDERS: [&str; 3] = ["docs/use", "docs/operate", "docs/reference"];

/// The blocks of this page need a database. `cargo x embed --accounts` runs those of today.
const NEEDS_DATABASE: &str = "accounts.md";

/// The words that the manual shows as code.
pub(super) fn shown_names(release: &Release) -> Result<BTreeSet<String>> {
    let mut pages = vec![release.source().join("README.md")];
    for folder in FOLDERS {
        pages.extend(files_below(&release.source().join(folder))?);
    }
    let mut names = BTreeSet::new();
    for page in pages.iter().filter(|page| page.extension() == Some("md".as_ref())) {
        names.extend(code_spans(&fs::read_to_string(page)?).flat_map(words).map(str::to_owned));
    }
    Ok(names)
}

/// The last word of each name that the changelog removes after the release.
pub(super) fn removed_names(release: &Release) -> Result<BTreeSet<String>> {
    Ok(removed_in(&fs::read_to_string(release.workspace.join("CHANGELOG.md"))?, release.name()))
}

/// The Rust blocks of the README and the guides, each as a module.
pub(super) fn programs(release: &Release) -> Result<Vec<String>> {
    let mut pages = files_below(&release.source().join("docs/use"))?;
    pages.retain(|page| !page.ends_with(NEEDS_DATABASE));
    pages.push(release.source().join("README.md"));
    pages.sort();
    let mut modules = Vec::new();
    for page in pages {
        let text = fs::read_to_string(page)?;
        for block in text.split("\n```").skip(1).step_by(2) {
            let Some((tags, code)) = block.split_once('\n') else { continue };
            // The blocks that rustdoc ignores need other frameworks.
            if tags.starts_with("rust") && !tags.contains("ignore") {
                modules.push(format!("mod block_{} {{\n{code}\n}}\n", modules.len()));
            }
        }
    }
    Ok(modules)
}

pub(super) fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| !letter.is_alphanumeric() && !"_-".contains(letter))
        .filter(|word| !word.is_empty())
}

fn code_spans(markdown: &str) -> impl Iterator<Item = &str> {
    markdown.split('`').skip(1).step_by(2)
}

/// Only the first sentence of an entry names what is gone. The next one names what replaces it.
fn removed_in(changelog: &str, commit: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for line in changelog.lines().take_while(|line| *line != format!("Commit {commit}.")) {
        let Some(entry) = line.strip_prefix("- Removed: ") else { continue };
        let sentence = entry.split_once(". ").map_or(entry, |(first, _)| first);
        names.extend(code_spans(sentence).filter_map(|name| words(name).last()).map(str::to_owned));
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_removal_after_the_release_excuses_a_missing_name() {
        let changelog = "- Removed: `node.a_key` and `replica-node stop`. Use `node.other`.\n\
                         - New: `node.more`.\n\
                         Commit 1234abcd.\n\
                         - Removed: `node.long_ago`.";
        assert_eq!(Vec::from_iter(removed_in(changelog, "1234abcd")), ["a_key", "stop"]);
    }
}
