//! The logic of the durable log and of write-back, without I/O. `code` and `blob` cut data into fragments, `store` is
//! the format of a node's file, and `log` replicates records. `layout` is what the nodes agree on, and `placement` says
//! when it must change. Only `partition`, the state of the dirty keys, knows about objects.
#![forbid(unsafe_code)]

pub mod blob;
pub mod code;
mod id;
pub mod layout;
pub mod log;
pub mod message;
pub mod mutation;
mod named;
pub mod partition;
pub mod placement;
pub mod store;
pub mod wire;

pub use blob::{Blob, Geometry};
pub use id::{BlobId, ChunkId, Holder, StoreId, StreamId};
pub use named::{Durability, LogName};
