//! Cookies: ids and tokens.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    fuzz::session::token(bytes);
});
