//! The gateway.

mod pool;

pub use pool::Pool;
