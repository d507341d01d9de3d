//! The libFuzzer entry point of `targets/nbd.rs`.
#![no_main]

#[path = "../targets/nbd.rs"]
mod nbd;

libfuzzer_sys::fuzz_target!(|data: &[u8]| nbd::run(data));
