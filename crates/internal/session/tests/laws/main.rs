//! Laws of the session data model, which hold for every history of writes, messages and losses.
//!
//! `PROPTEST_CASES` sets the number of histories per law. A failure prints a minimal history.

mod commits;
mod copies;
mod deltas;
mod history;
mod oracle;
mod overflow;
mod refusals;
mod states;
