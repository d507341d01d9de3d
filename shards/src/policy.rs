//! The policies that decide what the stores admit, keep and evict. They do no I/O.

pub mod admission;
pub mod carry_over;
pub mod eviction;
pub(crate) mod kind;
pub mod protection;
pub(crate) mod reuse;
pub mod share;
pub mod sizing;
pub(crate) mod sketch;
