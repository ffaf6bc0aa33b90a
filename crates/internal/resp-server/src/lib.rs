//! The Redis port of `replica-node`. The crate `resp` reads and writes the protocol, and
//! the crate `keyspace` keeps the keys.
//!
//! It is a separate crate so that release builds need not optimise the commands of `replica-node`.
//!
//! ```text
//! listener       the TCP or Unix socket
//! server         accepts connections until the node stops
//! connection     reads and writes one socket, within the limits
//! client         one client's state: AUTH, SELECT, MULTI; decides what a command does
//! pipeline       runs commands for different names at once, and keeps the replies in order
//! repeats        keeps an error from inviting a repeat that would count twice
//! transactions   the turns and expiries that the commands after MULTI need
//! execute        commands for keys → calls of the keyspace → replies
//! routing        lets the crate `migration` pass commands to a Redis instead
//! final_names    the keys that stay deleted
//! operators      operator commands for a node that runs alone
//! scripts        runs Lua scripts
//! subscriptions  channels and patterns
//! info           the replies of HELLO, INFO, TIME and CONFIG GET
//! budget         the limit for all buffers together
//! metrics        counters for Prometheus
//! refusals       each error: its reply, and its remedy for the log and the status
//! system         what differs between operating systems
//! ```
//!
//! Key names contain session ids. No log line, metric or error of this crate contains an argument
//! of a command.

mod budget;
mod client;
mod connection;
mod execute;
mod final_names;
mod info;
mod limits;
mod listener;
mod metrics;
mod operators;
mod pipeline;
mod refusals;
mod repeats;
mod routing;
mod scripts;
mod server;
mod sorted_sets;
mod subscriptions;
mod system;
mod transactions;

pub use listener::Listener;
pub use operators::OperatorConnection;
pub use server::Server;
