//! Compiles the programs of the release against the current libraries: its examples, and the code of
//! its README and guides.

use std::fs::{self, File};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};

use super::manual;
use super::release::{Release, files_below, mark_version};
use crate::process;

const EXAMPLES: [&str; 2] = ["crates/replica/examples", "crates/replica-stores/examples"];

/// Fails with the errors of the compiler. Returns a summary.
pub fn check(release: &Release) -> Result<String> {
    let mixed = release.target.join("released/mixed");
    copy_current_source(release, &mixed)?;
    let mut check = release.cargo("check", &mixed);
    let mut examples = 0;
    for folder in EXAMPLES {
        for name in replace_examples(&release.source().join(folder), &mixed.join(folder))? {
            check.arg(format!("--example={name}"));
            examples += 1;
        }
    }
    let blocks = manual::programs(release)?;
    ensure!(examples > 0 && !blocks.is_empty(), "found no programs in the release");
    // A test, so that the tests among the blocks are checked too.
    let text = format!("//! The released manual.\n#![allow(warnings)]\n{}", blocks.concat());
    fs::write(mixed.join("crates/replica/tests/released_manual.rs"), text)?;
    process::run_build(check.args(["--test=released_manual", "--message-format=short"]))?;
    Ok(format!("{examples} examples and {} blocks of the manual compile", blocks.len()))
}

/// Copies the files that git does not ignore, with changes that are not committed.
fn copy_current_source(release: &Release, to: &Path) -> Result<()> {
    if to.exists() {
        fs::remove_dir_all(to)?;
    }
    let list = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
    for file in process::run(release.git().args(list))?.split('\0') {
        let from = release.workspace.join(file);
        if from.is_file() {
            copy(&from, &to.join(file))?;
        }
    }
    mark_version(to, "mixed")
}

/// Puts released examples in the place of the current ones. Returns their names.
fn replace_examples(released: &Path, current: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for file in files_below(released)? {
        let to = current.join(file.strip_prefix(released)?);
        fs::create_dir_all(to.parent().context("a file has no folder")?)?;
        // With a new time, because cargo may have checked another file under this name.
        fs::write(to, fs::read(&file)?)?;
        if file.parent() == Some(released) {
            names.extend(file.file_stem().map(|name| name.to_string_lossy().into_owned()));
        }
    }
    Ok(names)
}

/// Keeps the time of the file, so that cargo checks only what has changed.
fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to.parent().context("a file has no folder")?)?;
    fs::copy(from, to).with_context(|| format!("cannot copy {}", from.display()))?;
    Ok(File::open(to)?.set_modified(from.metadata()?.modified()?)?)
}
