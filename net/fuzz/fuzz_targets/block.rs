//! The libFuzzer entry point for `targets/block.rs`.
#![no_main]

#[path = "../targets/block.rs"]
mod block;

libfuzzer_sys::fuzz_target!(|data: &[u8]| block::run(data));
