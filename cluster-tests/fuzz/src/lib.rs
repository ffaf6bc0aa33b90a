//! The fuzz targets as plain functions, with one module for each crate that reads input from
//! outside. `cargo x fuzz` runs them with a fuzzer, and the tests with the inputs in `corpus`.
//!
//! Each target returns true if its input got past the decoder. The tests count those inputs.

pub mod membership;
pub mod protocol;
pub mod replica;
pub mod resp;
pub mod session;

#[cfg(test)]
mod corpus;
#[cfg(test)]
mod tests;
