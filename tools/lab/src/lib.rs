//! What `nilas-recorder` is made of: a proxy that counts what reaches an origin, and injects faults.

pub mod recorder;
