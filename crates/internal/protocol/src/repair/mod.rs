//! Both sides of a comparison: one node catches up, the other answers.

mod answers;
mod budget;
mod rounds;

pub(crate) use answers::{Supplier, answer_root, shared_root};
pub(crate) use rounds::{Repair, RepairAction, RoundStep};
