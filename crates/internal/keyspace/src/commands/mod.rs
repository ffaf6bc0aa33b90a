//! The commands that the Redis port calls, as methods of [`Keyspace`](crate::Keyspace).
//!
//! It may use every other layer. A typical write reads the entry of its key, claims a turn if its
//! reply can decide something, and edits a record. If that record has ended, it starts again.
//!
//! - `keys`, `strings`, `hashes`, `sets`, `sorted_sets`, `additions`, `locks`: the commands of clients.
//! - `members`: the writes that sets and sorted sets share.
//! - `migration` and `inspection`: for a move from or to a Redis, and for operators.

pub(crate) mod additions;
pub(crate) mod hashes;
pub(crate) mod inspection;
pub(crate) mod keys;
pub(crate) mod locks;
pub(crate) mod members;
pub(crate) mod migration;
pub(crate) mod sets;
pub(crate) mod sorted_sets;
pub(crate) mod strings;
