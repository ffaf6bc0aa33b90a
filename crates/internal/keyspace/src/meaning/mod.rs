//! What the records of one key mean together: its value, its kind and its expiry.
//!
//! It may use `layout` and `host`. Its results follow from the records and the time alone.
//!
//! - `entry`: makes one value of the records.
//! - `copy`: puts that value into new records.

pub(crate) mod copy;
pub(crate) mod entry;
