//! What the records of one key mean together: its value, its kind and its expiry.
//!
//! It may use `layout` and `host`. Its results follow from the records and the time alone.

pub(crate) mod entry;
