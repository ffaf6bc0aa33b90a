//! Raft requests and responses as a peer may send them.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    fuzz::membership::request(bytes);
});
