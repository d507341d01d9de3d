//! Write-back: acknowledges writes once they are in the durable log, and uploads them afterwards.
//! Each shard's `overlay` stands between the cache and the origin. It answers requests for dirty keys itself (`put`,
//! `multipart`, `read`, `list`, `delete_objects`), and makes all others safe to pass on (`relay`). To do so it calls the
//! `owner` of a key's partition, which may be on any node. [`WriteBack`] is the handle for everything else.

mod bypass;
mod call;
mod commit;
mod content;
mod deferred;
mod delete_objects;
mod departure;
mod gate;
mod handle;
mod list;
mod loss;
mod multipart;
mod overlay;
mod owner;
mod pace;
mod policy;
mod protection;
mod put;
mod read;
mod relay;
mod request;
mod response;
mod service;
mod spelling;
mod stale;
mod status;
mod unconfigured;
mod write;

pub use commit::Commit;
pub use departure::Afterwards;
pub use handle::WriteBack;
pub(crate) use loss::LossForecast;
pub use status::{Metrics, Status};
pub use unconfigured::start_unconfigured;

use std::time::Duration;

/// Why a member without its peers' layout is not ready and refuses requests.
pub const LAYOUT_MISSING: &str = "other members have a write-back policy in a layout that this \
    node does not use; give it write_back.path, write_back.bytes and their write_back.layout, and \
    restart it";

/// How a node runs write-back. Only the layout's place comes from the configuration; the simulator changes the rest.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The bucket of the layout object.
    pub layout_bucket: String,
    /// Its key.
    pub layout_key: String,
    /// The partitions of a layout that this node gives its first policy.
    pub partitions: u64,
    /// The length of a fragment's share of a stripe; even.
    pub chunk_bytes: u32,
    /// The longest body that travels in its record.
    pub inline_bytes_max: u64,
    /// The origin's least size of a part that is not the last.
    pub part_bytes_min: u64,
    /// The live records of a partition. Small stores lower it.
    pub partition_bytes_max: u64,
    /// How long all members must have known a policy before it takes effect.
    pub activation_delay: Duration,
    /// How long a dead node's replicas and fragments wait for it to come back.
    pub repair_delay: Duration,
    /// How often dirty data is verified.
    pub scrub_interval: Duration,
}

impl Settings {
    /// The settings of a server.
    pub fn new(layout_bucket: impl Into<String>, layout_key: impl Into<String>) -> Settings {
        Settings {
            layout_bucket: layout_bucket.into(),
            layout_key: layout_key.into(),
            partitions: 64,
            chunk_bytes: 128 << 10,
            inline_bytes_max: 32 << 10,
            part_bytes_min: 5 << 20,
            partition_bytes_max: 2 << 20,
            activation_delay: Duration::from_secs(10),
            repair_delay: Duration::from_secs(30),
            scrub_interval: Duration::from_secs(6 * 3600),
        }
    }
}

/// Why something was not done.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// It cannot be done as it was asked.
    #[error("{0}")]
    Invalid(String),
    /// It may work later.
    #[error("{0}")]
    Unavailable(String),
    /// A flush took too long.
    #[error(
        "earlier writes are not settled at the origin within 30 s; try again, and see nilas write-back \
         status for stuck keys and unresolved attempts"
    )]
    Timeout,
}

impl From<nilas_durable::LayoutError> for Error {
    fn from(error: nilas_durable::LayoutError) -> Error {
        Error::Unavailable(error.to_string())
    }
}

impl From<nilas_durable::LogError> for Error {
    fn from(error: nilas_durable::LogError) -> Error {
        match error {
            nilas_durable::LogError::Unavailable(message) => Error::Unavailable(message),
            error => Error::Invalid(error.to_string()),
        }
    }
}
