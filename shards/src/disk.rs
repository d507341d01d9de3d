//! The cache device: its on-disk `format`, opening it (`device`), block storage (`area`) and the `journal`.

pub mod area;
pub mod device;
pub(crate) mod format;
pub mod journal;

pub use format::*;
