//! Block devices that are stored in a bucket and served over NBD. A write is acknowledged once it is in the durable
//! log, and checkpoints move it to the bucket. [`Blocks`] is the node's handle, [`Devices`] is one shard's part, and
//! a [`Handle`] is one client's access to a device. [`mod@format`] and `dirty` do no I/O.

// The fuzz target, which the tests include, names this crate.
#[cfg(test)]
extern crate self as nilas_block;

mod blocks;
mod clones;
mod content;
mod counters;
mod device;
mod devices;
mod dirty;
mod error;
pub mod format;
mod handle;
pub mod mutation;
pub mod nbd;
mod read_ahead;
mod settings;
mod store;

pub use blocks::Blocks;
pub(crate) use blocks::DeviceInfo;
pub(crate) use content::Extent;
pub use counters::{Counters, FLUSH_BOUNDS_US};
pub(crate) use devices::Devices;
pub use error::{Error, ErrorKind};
pub use format::{Writers, split_export};
pub(crate) use handle::Handle;
pub use settings::Settings;
