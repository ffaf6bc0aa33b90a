//! The commands that the Redis port calls, as methods of [`Keyspace`](crate::Keyspace).
//!
//! It may use every other layer. A typical write reads the entry of its key, claims a turn if its
//! reply can decide something, and edits a record. If that record has ended, it starts again.
//!
//! - `keys`, `strings`, `hashes`, `sets`, `sorted_sets`, `additions`, `locks`: the commands of clients.
//! - `members`: the writes that sets and sorted sets share.
//! - `migration` and `inspection`: for a move from or to a Redis, and for operators.

mod additions;
mod hashes;
pub(crate) mod inspection;
mod keys;
mod locks;
mod members;
mod migration;
mod sets;
pub(crate) mod sorted_sets;
mod strings;
