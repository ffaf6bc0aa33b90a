//! What a running command, script or transaction remembers from one step to the next.
//!
//! It may use `meaning`, `layout` and `host`. It sends nothing to other nodes. `atomicity` sets this
//! state up, and `records` consults it at each read and write.
//!
//! - `command`: the turns that a command has, and the edits for which it need not wait at once.
//! - `provisional`: the expiries that keys have until a script or transaction sets the real ones.

pub(crate) mod command;
pub(crate) mod provisional;
