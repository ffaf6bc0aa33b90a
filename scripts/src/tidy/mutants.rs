//! Checks that the table of mutants fits the source, without a build.

use anyhow::{Context as _, Result};

use super::Finding;
use super::tree::Tree;
use crate::mutants::table::{self, TABLE};

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    match apply_table(tree) {
        Ok(()) => Vec::new(),
        Err(error) => vec![Finding::new(TABLE, 0, format!("{error:#}"))],
    }
}

fn apply_table(tree: &Tree) -> Result<()> {
    let mutants = table::parse(&tree.file(TABLE).context("the table is missing")?.text)?;
    table::apply(&mutants, |path| tree.file(path).map(|file| file.text.clone()))?;
    Ok(())
}
