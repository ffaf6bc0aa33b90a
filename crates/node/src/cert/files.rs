//! Writes new files: all of them, or none. Never overwrites a file. Tells git to ignore the secret
//! ones.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use transport::issue::{FileAccess, write_new};

/// Writes files with these names and texts, and returns a list of them. If one exists or cannot be
/// written, removes the others.
pub(super) fn write_all(
    folder: &Path,
    files: &[(&str, &str, FileAccess)],
) -> Result<String, String> {
    let mut paths = files.iter().map(|(name, ..)| folder.join(name));
    // A broken link exists too.
    if let Some(path) = paths.find(|path| path.symlink_metadata().is_ok()) {
        return Err(exists(&path));
    }
    fs::create_dir_all(folder).map_err(|error| cannot_write(folder, &error))?;
    let secrets = files.iter().filter(|(.., readers)| *readers == FileAccess::Secret);
    let ignore_file = folder.join(".gitignore");
    let mut list = String::new();
    for (index, (name, text, readers)) in files.iter().enumerate() {
        let path = folder.join(name);
        if let Err(error) = write_new(&path, text.as_bytes(), *readers) {
            for (written, ..) in &files[..index] {
                // If this fails, the next attempt reports that the file exists.
                let _ = fs::remove_file(folder.join(written));
            }
            let is_taken = error.kind() == io::ErrorKind::AlreadyExists;
            return Err(if is_taken { exists(&path) } else { cannot_write(&path, &error) });
        }
        let note = if *readers == FileAccess::Secret { "  (secret)" } else { "" };
        list += &format!("  {}{note}\n", path.display());
    }
    if let Err(error) = ignore(&ignore_file, secrets.map(|(name, ..)| *name)) {
        let path = ignore_file.display();
        eprintln!("warning: cannot write {path}: {error}; keep the secret files out of git");
    }
    Ok(list)
}

/// Appends the names that a `.gitignore` lacks.
fn ignore<'a>(path: &Path, names: impl Iterator<Item = &'a str>) -> io::Result<()> {
    let mut file = fs::File::options().read(true).append(true).create(true).open(path)?;
    let present = io::read_to_string(&file)?;
    let lines = names.map(|name| format!("/{name}"));
    let missing = lines.filter(|line| !present.lines().any(|known| known == line));
    let missing: String = missing.map(|line| line + "\n").collect();
    let line_break = if present.is_empty() || present.ends_with('\n') { "" } else { "\n" };
    write!(file, "{line_break}{missing}")
}

fn exists(path: &Path) -> String {
    let path = path.display();
    format!("{path} exists and is never overwritten; choose another --out, or move the file")
}

pub(super) fn cannot_write(path: &Path, error: &io::Error) -> String {
    format!("cannot write {}: {error}; choose another --out", path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write_two(folder: &Path, second: &str) -> Result<String, String> {
        write_all(folder, &[("first", "1", FileAccess::Public), (second, "2", FileAccess::Secret)])
    }

    #[test]
    fn if_one_file_exists_nothing_is_written() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("second"), "old").unwrap();
        assert!(write_two(folder.path(), "second").unwrap_err().contains("second exists"));
        assert!(!folder.path().join("first").exists());
        assert_eq!(fs::read_to_string(folder.path().join("second")).unwrap(), "old");
    }

    #[test]
    fn a_failed_write_removes_the_other_files() {
        let folder = tempfile::tempdir().unwrap();
        assert!(
            write_two(folder.path(), "missing/second").unwrap_err().starts_with("cannot write")
        );
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
