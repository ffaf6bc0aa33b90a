//! Gives out *turns*, so that the scripts, transactions and deciding commands of one key run one at a
//! time in the whole cluster. A command is *deciding* if its reply tells the client that it has won.
//!
//! It may use `records` and every layer below that. It knows no particular command.
//!
//! - `turns`: orders the commands on one node, under the lock of their key.
//! - `claims`: takes a turn for a single command.
//! - `batches`: runs a script or a transaction under the turns of its keys.

pub(crate) mod batches;
pub(crate) mod claims;
pub(crate) mod turns;
