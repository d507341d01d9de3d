//! What a block's owner does: fills it from the origin or the cache device, and leases out its bytes.

pub(crate) mod copy;
pub mod disk;
pub mod fill;
pub(crate) mod protect;
pub mod stall;
