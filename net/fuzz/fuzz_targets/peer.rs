//! The libFuzzer entry point of `targets/peer.rs`.
#![no_main]

#[path = "../targets/peer.rs"]
mod peer;

libfuzzer_sys::fuzz_target!(|data: &[u8]| peer::run(data));
