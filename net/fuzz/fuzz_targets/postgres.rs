//! The libFuzzer entry point for `targets/postgres.rs`.
#![no_main]

#[path = "../targets/postgres.rs"]
mod postgres;

libfuzzer_sys::fuzz_target!(|data: &[u8]| postgres::run(data));
