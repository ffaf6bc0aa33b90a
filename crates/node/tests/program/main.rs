//! Tests of the program from the user's view: commands, messages, life cycle, pages.

#![cfg(unix)]
// A failure in a helper fails the test.
#![allow(unreachable_pub, clippy::unwrap_used)]

mod causes;
mod certificates;
mod configuration;
mod contract;
mod demo;
mod embedding;
mod ended;
mod everybody;
#[cfg(target_os = "linux")]
mod hosts;
mod lifecycle;
#[cfg(target_os = "linux")]
mod log;
mod open_files;
mod operator;
mod production;
mod resp;
mod risks;
mod secrecy;
mod secret;
mod sessions;
mod shared_volume;
mod support;
