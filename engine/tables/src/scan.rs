//! Follows engines' scans of Parquet files, and fetches the next column chunks before they are requested.
//!
//! The shards report reads and misses. They are grouped into *datasets*: a watched table, or else a folder with its
//! `name=value` subfolders. Within a dataset each column is followed by itself, so concurrent queries need not be told
//! apart, and a filter column that is read everywhere does not pull in the columns that are read only where it matches.
//!
//! Each origin identity has its own datasets, so one client's reads never cause a request with another's key. In a
//! cluster, a file is followed by its owner node, which sees the misses of all members.
//!
//! | Module | Job |
//! |---|---|
//! | `file` | Which chunks of a file have been read |
//! | `column` | Whether a column is being scanned, and how far to fetch ahead |
//! | `cursor` | Where each of a column's concurrent readers is |
//! | `dataset` | Applies reads to files and columns, and plans the next requests; no I/O |
//! | `order` | Which file follows which |
//! | `follower`, `load` | The tasks that share the datasets, and their I/O |
//!
//! Nothing here can change a response: it only starts ordinary fills. `nilas_cache::port::scan::Credit` bounds what
//! wrong predictions cost.

mod column;
mod cursor;
mod dataset;
mod file;
mod follower;
mod load;
mod order;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use nilas_cache::object::identity::ObjectName;
use nilas_cache::port::scan::{ScanPort, ScanQueue};
use nilas_service::settings::TablesSettings;
use tokio::runtime::Runtime;

use crate::Tables;

type Name = Arc<ObjectName>;

/// Reads that are further apart belong to different scans.
const SCAN_PAUSE_MAX: Duration = Duration::from_secs(10);
/// How long idle files, lists of files and unread prefetches are remembered.
const RETENTION: Duration = Duration::from_secs(60);

impl Tables {
    /// Starts to follow scans, also outside watched tables. The shards must serve the returned queue.
    pub fn follow_scans(
        &mut self,
        shards: u16,
        settings: &TablesSettings,
        runtime: &Runtime,
    ) -> ScanQueue {
        let (port, queue) = ScanPort::pair(shards, settings.data_bytes);
        self.scans = port;
        follower::start(self, settings.data_bytes, runtime);
        queue
    }

    /// The port of the tasks that follow scans.
    pub fn scans(&self) -> &ScanPort {
        &self.scans
    }
}
