//! What a running command, script or transaction remembers from one step to the next.
//!
//! It may use `meaning`, `layout` and `host`. It sends nothing to other nodes. `atomicity` sets this
//! state up, and `records` consults it at each read and write.
//!
//! - `command`: the drafts of a command, and the writes for which its reply waits.
//! - `draft`: one key with the writes that are not stored yet.

pub(crate) mod command;
pub(crate) mod draft;
