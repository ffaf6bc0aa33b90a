//! Frames from a hostile peer.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    fuzz::protocol::frame(bytes);
});
