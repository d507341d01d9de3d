//! The libFuzzer entry point of `targets/incoming.rs`.
#![no_main]

#[path = "../targets/incoming.rs"]
mod incoming;

libfuzzer_sys::fuzz_target!(|data: &[u8]| incoming::run(data));
