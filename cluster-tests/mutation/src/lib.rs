//! Chooses the active mutant of this process.
//!
//! `cargo x` builds the simulators from a copy of the workspace that has all mutants of
//! `mutants.toml` (decision 028). Any other build has no mutants.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

/// `cargo x` fills this list in the copy.
const ALL: &[Mutant] = &[];

const NO_MUTANT: usize = usize::MAX;

/// A program without an argument for it, such as a test, takes its mutant from `MUTANT`.
static ACTIVE: LazyLock<AtomicUsize> = LazyLock::new(|| match std::env::var("MUTANT") {
    Ok(name) => Mutant::named(&name).expect("MUTANT must name a mutant").number.into(),
    Err(_) => NO_MUTANT.into(),
});

/// A change of the source that breaks one rule.
#[derive(Clone, Copy, Debug)]
pub struct Mutant {
    /// The name of its entries in the table.
    pub name: &'static str,
    /// What must fail while the mutant is active.
    pub caught_by: CaughtBy,
    number: usize,
}

/// A check that must catch a mutant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CaughtBy {
    /// The storms of `protocol-sim`.
    Storms,
    /// This scenario of `cluster-sim`.
    Scenario(&'static str),
    /// This test of `protocol`.
    Test(&'static str),
}

impl Mutant {
    /// All mutants of the table.
    ///
    /// # Errors
    /// This program was not built from the copy.
    pub fn all() -> Result<&'static [Self], String> {
        match ALL {
            [] => Err("this build has no mutants; start the program with `cargo x`".to_owned()),
            all => Ok(all),
        }
    }

    /// The mutant of this name.
    ///
    /// # Errors
    /// This build has no such mutant.
    pub fn named(name: &str) -> Result<Self, String> {
        match Self::all()?.iter().find(|mutant| mutant.name == name) {
            Some(mutant) => Ok(*mutant),
            None => Err(format!("no mutant `{name}`; see cluster-tests/mutation/mutants.toml")),
        }
    }

    /// Makes this the only active mutant, for all threads.
    pub fn activate(self) {
        ACTIVE.store(self.number, Ordering::Relaxed);
    }
}

/// What `$on` in the table stands for.
#[inline]
#[must_use]
pub fn is_active(number: usize) -> bool {
    ACTIVE.load(Ordering::Relaxed) == number
}
