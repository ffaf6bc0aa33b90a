//! The program `replica-node`; its code is in the library. Only this file depends on the commit, so
//! a new commit compiles nothing else. A build script would rebuild the library and its users.

/// `git archive` puts the commit here; see `.gitattributes`.
const ARCHIVED_COMMIT: &str = "$Format:%h$";

/// Empty without git.
const CHECKED_OUT_COMMIT: &str = git_version::git_version!(
    args = ["--always", "--exclude=*", "--abbrev=8", "--dirty=-modified"],
    fallback = ""
);

/// The folder of a published package ends with its version. A repository around it is not ours.
const IS_PACKAGE: bool =
    !matches!(env!("CARGO_MANIFEST_DIR").as_bytes(), [.., b'n', b'o', b'd', b'e']);

fn main() -> std::process::ExitCode {
    node::main_of_commit(commit())
}

fn commit() -> Option<&'static str> {
    if !ARCHIVED_COMMIT.starts_with('$') {
        return Some(ARCHIVED_COMMIT);
    }
    Some(CHECKED_OUT_COMMIT).filter(|commit| !commit.is_empty() && !IS_PACKAGE)
}
