//! Finds, creates, edits and ends the records of a key, on this node or on other owners.
//!
//! It may use `scope`, `meaning`, `layout` and `host`. It takes no turn, but `scope` tells it which
//! turns a command has.
//!
//! - `access`: single calls to the host, and what their outcomes mean.
//! - `reading` and `writing`: the steps of all commands, with their waits and retries.
//! - `intents`: keeps the commands that take no turn away from a key.
//! - `large_sets`: finds the few records that matter among hundreds.
//! - `own_writes`: lets a script or transaction read what it has written.
//! - `snapshots`: serves a busy key on a node without a copy.
//! - `eviction` and `events`: tell the node about reads, and subscribers about ends.
//! - `sweep` and `upgrade`: end and replace records in the background.

pub(crate) mod access;
mod events;
mod eviction;
pub(crate) mod intents;
pub(crate) mod large_sets;
mod own_writes;
pub(crate) mod reading;
pub(crate) mod snapshots;
pub(crate) mod sweep;
mod upgrade;
pub(crate) mod writing;
