//! `cargo x tidy`: workspace rules that neither the compiler nor clippy can check. Each module is
//! one check, which reads the tree and returns findings.

mod fence;
mod layers;
mod links;
mod manifest;
mod mutants;
mod rules;
mod rust_source;
mod shell_blocks;
mod switches;
mod tree;

use std::fmt::{self, Display};
use std::process::ExitCode;

use anyhow::Result;

use crate::workspace::Workspace;
use tree::Tree;
pub(crate) use tree::list_files;

/// A violation of a rule.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Finding {
    path: String,
    /// Starts at 1; 0 means the whole file.
    line: usize,
    message: String,
}

impl Finding {
    fn new(path: &str, line: usize, message: impl Into<String>) -> Self {
        Self { path: path.to_owned(), line, message: message.into() }
    }
}

impl Display for Finding {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(formatter, "{}: {}", self.path, self.message),
            line => write!(formatter, "{}:{line}: {}", self.path, self.message),
        }
    }
}

type Check = fn(&Tree) -> Vec<Finding>;

const CHECKS: [(&str, Check); 8] = [
    ("crate edges", manifest::check),
    ("module layers", layers::check),
    ("determinism fence", fence::check),
    ("rule citations", rules::check),
    ("links", links::check),
    ("shell blocks", shell_blocks::check),
    ("test switches", switches::check),
    ("mutants", mutants::check),
];

/// Prints all findings, and a summary for each check.
///
/// # Errors
/// Returns an error if the tree cannot be read.
pub(crate) fn run(workspace: &Workspace) -> Result<ExitCode> {
    let tree = Tree::load(workspace.root())?;
    let mut total = 0;
    for (name, check) in CHECKS {
        let mut findings = check(&tree);
        findings.sort();
        for finding in &findings {
            println!("{finding}");
        }
        println!("tidy: {name}: {} findings", findings.len());
        total += findings.len();
    }
    Ok(if total == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
