//! The checks of the source tree: `tidy` enforces its rules, `verify` runs all tests, and `python`
//! prepares their environment. This crate does not depend on the engine, so it builds in seconds.

pub mod python;
pub mod tidy;
pub mod verify;
