//! The libFuzzer entry point for `targets/filter.rs`.
#![no_main]

#[path = "../targets/filter.rs"]
mod filter;

libfuzzer_sys::fuzz_target!(|data: &[u8]| filter::run(data));
