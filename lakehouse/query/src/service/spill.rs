//! The directory for one process's spill files, and the settings under which operators can spill within their memory.
//! A process locks its directory, so one without a lock was left by a killed process and is deleted at the next start.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use datafusion::prelude::SessionConfig;

const DIRECTORY_PREFIX: &str = "nilas-query-spill-";
/// With less, a partition would spill almost every batch.
const PARTITION_BYTES_MIN: usize = 8 << 20;
/// A partition needs dozens of batches at once to merge, so batches shrink if memory is scarce.
const PARTITION_BYTES_PER_BATCH_ROW: usize = 16 << 10;
/// Below this, the cost per batch would dominate.
const BATCH_ROWS_MIN: usize = 128;
/// A sort joins small batches, and then counts their strings once for each batch that it cuts from the result.
const JOINED_BYTES_PER_BATCH_ROW: usize = 128;

/// Deleted when it is dropped.
pub(super) struct SpillDirectory {
    pub(super) path: PathBuf,
    _lock: File,
}

impl SpillDirectory {
    /// Creates a directory in `parent`, and deletes the abandoned ones there.
    pub(super) fn create(parent: &Path) -> io::Result<Self> {
        // It gets its final name once it is locked, so that no other process takes it for abandoned.
        let private = fs::Permissions::from_mode(0o700);
        let new = tempfile::Builder::new().permissions(private).tempdir_in(parent)?;
        let lock = File::open(new.path())?;
        // On a file system without locks, the attempts below fail too, and nothing is deleted.
        let _unsupported = lock.lock();
        let path = parent.join(format!("{DIRECTORY_PREFIX}{}", uuid::Uuid::new_v4()));
        fs::rename(new.path(), &path)?;
        let _renamed = new.keep();
        for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
            if entry.file_name().to_string_lossy().starts_with(DIRECTORY_PREFIX)
                && entry.file_type().is_ok_and(|kind| kind.is_dir())
                && let Ok(other) = File::open(entry.path())
                && other.try_lock().is_ok()
            {
                delete(&entry.path());
            }
        }
        Ok(Self { path, _lock: lock })
    }
}

impl Drop for SpillDirectory {
    fn drop(&mut self) {
        delete(&self.path);
    }
}

fn delete(directory: &Path) {
    if let Err(error) = fs::remove_dir_all(directory)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!("cannot delete the spill files in {}: {error}", directory.display());
    }
}

/// `config` with as many partitions, and batches as large, as a query's memory allows.
pub(super) fn fit_to_memory(mut config: SessionConfig, query_bytes_max: usize) -> SessionConfig {
    let execution = &mut config.options_mut().execution;
    // DataFusion plans a sort-merge join only for two or more partitions.
    let partitions = execution.target_partitions.min(query_bytes_max / PARTITION_BYTES_MIN).max(2);
    execution.target_partitions = partitions;
    // The pool grants a merge its memory when it needs it.
    execution.sort_spill_reservation_bytes = 0;
    let batch_rows = query_bytes_max / partitions / PARTITION_BYTES_PER_BATCH_ROW;
    limit_batches(&mut config, batch_rows.max(BATCH_ROWS_MIN));
    config
}

/// Lowers the number of rows in a batch to `rows_max`, which is at least 1.
pub(crate) fn limit_batches(config: &mut SessionConfig, rows_max: usize) {
    if rows_max < config.batch_size() {
        *config = std::mem::take(config).with_batch_size(rows_max);
        config.options_mut().execution.sort_in_place_threshold_bytes =
            rows_max * JOINED_BYTES_PER_BATCH_ROW;
    }
}
