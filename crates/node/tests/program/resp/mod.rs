//! Tests of the Redis port, through real processes.

mod access;
mod commands;
mod differential;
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
