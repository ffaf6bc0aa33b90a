//! Raft requests and responses as a peer may send them.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| membership_fuzz::request(bytes));
