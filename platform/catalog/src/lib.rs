//! An Iceberg REST catalog whose state is one object in the bucket.

mod location;
mod storage;

pub use storage::Storage;
