//! Keeps a copy of the workspace with all mutants in the target folder, and runs cargo on that copy
//! (decision 028).

pub(crate) mod table;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result};
use toml::{Table, Value};

use self::table::{CaughtBy, Mutant, TABLE};
use crate::tidy::list_files;
use crate::workspace::{Workspace, target_folder};

/// The folder of the packages within the copy. Cargo names its output by version and relative path,
/// so it would otherwise confuse the copy with the original. Another version would change the
/// datagrams of a seed.
const PACKAGES: &str = "mutated";

/// The copy, as new as the workspace.
pub(crate) struct MutatedCopy<'a> {
    workspace: &'a Workspace,
    mutants: Vec<Mutant>,
    target: PathBuf,
    root: PathBuf,
}

impl<'a> MutatedCopy<'a> {
    /// Creates or updates the copy.
    ///
    /// # Errors
    /// The table does not fit the source, or a file cannot be copied.
    pub(crate) fn of(workspace: &'a Workspace) -> Result<Self> {
        let mutants = table::parse(&read(workspace.root(), TABLE)?).context(TABLE)?;
        let target = target_folder()?;
        let root = target.join("mutants");
        let files = mutated_files(workspace.root(), &target, &mutants)?;
        mirror(&files, &root).with_context(|| format!("cannot write {}", root.display()))?;
        Ok(Self { workspace, mutants, target, root })
    }

    /// A command of cargo that shares the compiled dependencies of the workspace.
    pub(crate) fn cargo(&self, subcommand: &str, arguments: &str) -> Command {
        let mut command = self.workspace.command("cargo", &[subcommand]);
        command.arg("--manifest-path").arg(self.root.join("Cargo.toml"));
        command.arg("--target-dir").arg(&self.target).args(arguments.split(' '));
        command
    }

    /// True if each test that the table names passes as it is, and fails with its mutant.
    pub(crate) fn tests_catch_their_mutants(&self) -> Result<bool> {
        let mut are_all_caught = true;
        for Mutant { name, caught_by, .. } in &self.mutants {
            let CaughtBy::Test(test) = caught_by else { continue };
            let mut command = self.cargo("test", "-q -p replica-protocol --test pair -- --exact");
            command.arg(test).stderr(Stdio::inherit());
            if !prints(&mut command, " 1 passed;")? {
                println!("{name}: {test} is missing, or fails without a mutant");
                are_all_caught = false;
            } else if prints(command.env("MUTANT", name).stderr(Stdio::null()), " 1 failed;")? {
                println!("{name} is caught by {test}");
            } else {
                println!("{name} SURVIVES {test}");
                are_all_caught = false;
            }
        }
        Ok(are_all_caught)
    }
}

fn prints(cargo: &mut Command, text: &str) -> Result<bool> {
    let output = cargo.output().context("cannot start cargo")?;
    Ok(String::from_utf8_lossy(&output.stdout).contains(text))
}

/// The content of each file of the copy.
fn mutated_files(
    source: &Path,
    target: &Path,
    mutants: &[Mutant],
) -> Result<BTreeMap<String, Vec<u8>>> {
    let mut changed = table::apply(mutants, |path| read(source, path).ok()).context(TABLE)?;
    for edit in mutants.iter().flat_map(|mutant| &mutant.edits) {
        let (package, _) = edit.file.split_once("/src/").context("a mutant must be in `src`")?;
        let path = format!("{package}/Cargo.toml");
        let mut manifest = read(source, &path)?;
        if !manifest.contains("\nmutation") {
            manifest += "\n[dependencies.mutation]\nworkspace = true\n";
        }
        changed.insert(path, manifest);
    }
    changed.insert("Cargo.toml".to_owned(), move_packages(&read(source, "Cargo.toml")?)?);

    let mut files = BTreeMap::new();
    for path in list_files(source)? {
        let original = source.join(&path);
        // Git also lists deleted files, and a target folder that it does not ignore.
        if !original.is_file() || original.starts_with(target) {
            continue;
        }
        let content = match changed.remove(&path) {
            Some(text) => text.into_bytes(),
            None => fs::read(original).with_context(|| format!("cannot read {path}"))?,
        };
        match path.as_str() {
            "Cargo.toml" | "Cargo.lock" => files.insert(path, content),
            _ => files.insert(format!("{PACKAGES}/{path}"), content),
        };
    }
    Ok(files)
}

/// The root manifest, with all packages in [`PACKAGES`].
fn move_packages(manifest: &str) -> Result<String> {
    let mut manifest: Table = manifest.parse()?;
    let workspace = &mut manifest["workspace"];
    for member in workspace["members"].as_array_mut().context("no members")? {
        move_path(member);
    }
    for (_, dependency) in workspace["dependencies"].as_table_mut().context("no dependencies")? {
        if let Some(path) = dependency.get_mut("path") {
            move_path(path);
        }
    }
    Ok(manifest.to_string())
}

fn move_path(path: &mut Value) {
    if let Value::String(path) = path {
        *path = format!("{PACKAGES}/{path}");
    }
}

/// Leaves exactly these files in the folder. Unchanged files keep their time, so that cargo does
/// not build them again.
fn mirror(files: &BTreeMap<String, Vec<u8>>, folder: &Path) -> Result<()> {
    fs::create_dir_all(folder)?;
    for path in list_files(folder)? {
        if files.contains_key(&path) {
            continue;
        }
        let path = folder.join(path);
        fs::remove_file(&path)?;
        // Cargo would take an empty folder for a package without a manifest.
        for parent in path.ancestors().skip(1) {
            if parent == folder || fs::remove_dir(parent).is_err() {
                break;
            }
        }
    }
    for (path, content) in files {
        let path = folder.join(path);
        if !fs::read(&path).is_ok_and(|present| present == *content) {
            fs::create_dir_all(path.parent().unwrap_or(folder))?;
            fs::write(path, content)?;
        }
    }
    Ok(())
}

fn read(root: &Path, path: &str) -> Result<String> {
    fs::read_to_string(root.join(path)).with_context(|| format!("cannot read {path}"))
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    fn mirror_texts(files: &[(&str, &str)], folder: &Path) {
        let files = files.iter().map(|(path, text)| (path.to_string(), text.as_bytes().to_vec()));
        mirror(&files.collect(), folder).unwrap();
    }

    #[test]
    fn the_copy_follows_changes_and_leaves_other_files_untouched() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        mirror_texts(&[("same", "1"), ("changed", "1"), ("removed/src/lib.rs", "1")], folder);
        let same = folder.join("same");
        fs::File::options().write(true).open(&same).unwrap().set_modified(UNIX_EPOCH).unwrap();

        mirror_texts(&[("same", "1"), ("changed", "2")], folder);
        assert_eq!(same.metadata().unwrap().modified().unwrap(), UNIX_EPOCH);
        assert_eq!(read(folder, "changed").unwrap(), "2");
        assert!(!folder.join("removed").exists());
    }
}
