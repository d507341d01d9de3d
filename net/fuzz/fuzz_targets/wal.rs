//! The libFuzzer entry point for `targets/wal.rs`.
#![no_main]

#[path = "../targets/wal.rs"]
mod wal;

libfuzzer_sys::fuzz_target!(|data: &[u8]| wal::run(data));
