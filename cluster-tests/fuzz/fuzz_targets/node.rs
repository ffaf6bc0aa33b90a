//! Two nodes and any events.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    fuzz::protocol::node(bytes);
});
