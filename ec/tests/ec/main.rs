//! Tests of coding, the store, the log's state machines and the stored formats.
//! They share one executable, because linking takes longer than running them.
#![cfg(test)]

mod coding;
mod formats;
#[path = "../../../net/fuzz/targets/store.rs"]
mod fuzz_store;
mod lane;
mod log;
mod malformed;
mod named;
mod partition;
mod recovery;
mod released;
mod samples;
mod store;
mod zones;

/// Runs so many cases. A failure prints its input, so nothing is written to the source tree.
fn cases(cases: u32) -> proptest::test_runner::Config {
    proptest::test_runner::Config { cases, failure_persistence: None, ..Default::default() }
}
