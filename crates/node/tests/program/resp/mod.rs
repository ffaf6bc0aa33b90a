//! Tests of the Redis port, through real processes.

mod access;
mod commands;
mod lifecycle;
mod limits;
mod support;
