//! The libFuzzer entry point for `targets/vamana.rs`.
#![no_main]

#[path = "../targets/vamana.rs"]
mod vamana;

libfuzzer_sys::fuzz_target!(|data: &[u8]| vamana::run(data));
