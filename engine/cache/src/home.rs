//! What an object's home shard does: resolves its current version, invalidates it, and journals both.

pub(crate) mod broadcast;
pub mod invalidate;
pub mod open;
pub mod persist;
pub mod purge;
pub(crate) mod remote;
pub mod replica;
pub(crate) mod residency;
pub mod written;
