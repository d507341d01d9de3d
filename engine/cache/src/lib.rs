//! Everything that runs on a shard. Modules import downward: `s3`, `peer` and `port` (entry points), `home`
//! and `upload` (mappings), `owner` (blocks), `cluster` (other nodes), `source` (origins), `object` and `metrics`. Only `shard`,
//! `shares` and `prefetch`, which hold state for all of them, import upward.

pub mod call;
pub mod cluster;
mod dispatch;
pub mod home;
pub mod join;
pub mod metrics;
pub mod mutation;
pub mod object;
pub mod owner;
mod peer;
pub mod port;
mod prefetch;
pub mod reading;
mod report;
pub mod s3;
pub mod settings;
pub mod shard;
pub mod shares;
pub mod source;
pub mod tasks;
pub mod telemetry;
pub mod upload;
