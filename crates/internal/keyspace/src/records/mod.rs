//! Finds, creates, edits and ends the records of a key, on this node or on other owners.
//!
//! It may use `scope`, `meaning`, `layout` and `host`. It takes no turn, but `scope` tells it which
//! keys have a draft.
//!
//! - `access`: single calls to the host, and what their outcomes mean.
//! - `reading` and `writing`: the steps of all commands, with their waits and retries.
//! - `storing` and `forwarding`: turn a draft into one commit, here or at an owner.
//! - `large_sets`: finds the few records that matter among hundreds.
//! - `eviction` and `events`: tell the node about reads, and subscribers about ends.
//! - `sweep` and `upgrade`: end and replace records in the background.

pub(crate) mod access;
mod events;
mod eviction;
pub(crate) mod forwarding;
pub(crate) mod large_sets;
pub(crate) mod reading;
pub(crate) mod storing;
pub(crate) mod sweep;
mod upgrade;
pub(crate) mod writing;
