//! The Redis port: requests, commands and patterns.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    fuzz::resp::connection(bytes);
});
