//! Tests of the Redis port, through real processes.

mod access;
mod alone;
mod atomic;
mod bulk;
mod commands;
mod defaults;
mod differential;
#[cfg(target_os = "linux")]
mod fairness;
mod json;
mod known_scripts;
mod lifecycle;
mod limiters;
mod limits;
mod memory;
mod monitors;
mod moving;
mod operators;
#[cfg(target_os = "linux")]
mod pauses;
mod races;
mod repeats;
mod sandbox;
mod scripts;
mod spring;
mod stores;
mod support;
