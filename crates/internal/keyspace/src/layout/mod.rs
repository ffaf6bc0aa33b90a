//! How a record stores a key in the attributes of a session.
//!
//! It may use `host`. It computes, and reads or writes nothing.
//!
//! - `record`: the attributes, and a copy of one record.
//! - `counters`: what `INCR` and its relatives have added.
//! - `number`: the decimal numbers that they add.
//! - `elements`: the members of sets and sorted sets.

pub(crate) mod counters;
pub(crate) mod elements;
pub(crate) mod number;
pub(crate) mod record;
