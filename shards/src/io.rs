//! Buffers, files and endpoints that I/O operations own or refer to.

pub(crate) mod buffer;
pub(crate) mod doorbell;
pub(crate) mod endpoint;
pub(crate) mod file;
pub(crate) mod gather;
pub(crate) mod parts;
pub(crate) mod paths;
pub(crate) mod received;
pub(crate) mod zero_copy;
