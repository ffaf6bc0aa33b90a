//! Nodes under changing views and any events.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    fuzz::protocol::views(bytes);
});
