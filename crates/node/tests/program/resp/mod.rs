//! Tests of the Redis port, through real processes.

mod access;
mod commands;
mod differential;
#[cfg(target_os = "linux")]
mod fairness;
mod lifecycle;
mod limits;
mod moving;
mod operators;
mod races;
mod scripts;
mod spring;
mod stores;
mod support;
