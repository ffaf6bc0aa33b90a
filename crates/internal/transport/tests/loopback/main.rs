//! Endpoints with real QUIC and certificates on loopback.

// A failure in a helper fails the test.
#![allow(clippy::unwrap_used)]

extern crate replica_transport as transport;

mod duplicates;
mod expiry;
mod identify;
mod identities;
mod links;
mod operator_refusals;
mod operators;
mod other_tools;
mod paths;
mod refusals;
mod restart;
mod revocation;
mod rule_breakers;
mod strangers;
mod support;
