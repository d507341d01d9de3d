//! Bounded queues through which the control runtime reaches the shards.

pub mod pressure;
pub mod purge;
pub mod read;
pub mod scan;
pub mod table_index;
