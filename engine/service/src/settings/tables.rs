//! What the operator says of tables.

use std::path::PathBuf;
use std::time::Duration;

use nilas_base::Glob;

/// What one sample of heat takes in a queue. The cache asserts this.
pub const SAMPLE_BYTES: u64 = 32;

/// How tables are read and warmed.
#[derive(Clone, Debug)]
pub struct TablesSettings {
    /// Whether planning metadata is fetched before anybody asks for it.
    pub warms: bool,
    /// Whether Parquet's page indexes belong to it.
    pub page_indexes: bool,
    /// Reads that may be under way for all of this together.
    pub requests_max: usize,
    /// Bytes of the origin a second, for all of this together.
    pub bytes_per_second: u64,
    /// Memory for what manifests say.
    pub memory_bytes: u64,
    /// Memory for parsed footers.
    pub footer_bytes: u64,
    /// Bytes of planning metadata that the node can keep.
    pub metadata_bytes: u64,
    /// Bytes of data that it can keep.
    pub data_bytes: u64,
    /// What else is to be at hand.
    pub rules: Vec<WarmRule>,
    /// How heat is kept, and what is done with it.
    pub heat: HeatSettings,
}

/// How heat is kept.
#[derive(Clone, Debug, Default)]
pub struct HeatSettings {
    /// Shards whose reads are sampled: none where no catalog is watched.
    pub shards: u16,
    /// Samples that wait, of each.
    pub samples_max: usize,
    /// The age at which a read counts half.
    pub half_life: Duration,
    /// Memory for the ledger.
    pub memory_bytes: u64,
    /// Where it outlives the node.
    pub checkpoint_file: Option<PathBuf>,
    /// How often it is written there.
    pub checkpoint_interval: Duration,
    /// Whether it may be written to a table's snapshot.
    pub publishes: bool,
    /// Buckets in which it may not.
    pub read_only_buckets: Vec<Glob>,
    pub prefetch: Prefetch,
    /// From how many passes over it a column is hot.
    pub passes_min: f64,
}

impl HeatSettings {
    /// Memory for the ledger and the samples together.
    pub fn all_memory_bytes(&self) -> u64 {
        self.memory_bytes + u64::from(self.shards) * self.samples_max as u64 * SAMPLE_BYTES
    }
}

/// Whether the hot columns of a table's new files are fetched.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Prefetch {
    Off,
    #[default]
    On,
}

/// Data that is fetched before anybody asks for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WarmRule {
    /// Which tables, as `catalog.namespace.table`.
    pub tables: Vec<Glob>,
    /// Which partitions, as Iceberg writes them into paths; none: all.
    pub partitions: Vec<Glob>,
    /// Which columns, by name; none: all.
    pub columns: Vec<String>,
    /// Whether it is fetched again when it has left the cache.
    pub pins: bool,
}
