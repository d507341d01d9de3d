//! The temporary files that hold the floats of quantised vectors while those are cached.
//! They are spill files of DataFusion's disk manager, and take at most half of `query.spill_bytes`.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use datafusion::execution::disk_manager::DiskManager;
use datafusion::execution::{SpillFile, SpillWriter};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::{ErrorKind, QueryError};
use crate::memory;

/// The space is divided into this many shares. A file takes at least one, which also limits the file descriptors.
const SHARES: u32 = 128;

/// Creates the files, until one of them fails.
pub(crate) struct VectorFiles {
    shares: Arc<Semaphore>,
    has_failed: AtomicBool,
}

/// Its space is freed when it is dropped.
pub(crate) struct VectorFile {
    file: File,
    _disk_space: Arc<dyn SpillFile>,
    _shares: OwnedSemaphorePermit,
}

impl VectorFiles {
    pub(super) fn new() -> Self {
        Self { shares: Arc::new(Semaphore::new(SHARES as usize)), has_failed: false.into() }
    }

    /// False after a failure, and on a tmpfs, where a file would save no memory.
    pub(crate) fn are_usable(&self) -> bool {
        memory::spills_to_disk() && !self.has_failed.load(Relaxed)
    }

    /// An empty file and its writer, unless there is no room for `bytes`.
    pub(crate) fn create(
        &self,
        disk: &Arc<DiskManager>,
        bytes: u64,
    ) -> Option<(VectorFile, Box<dyn SpillWriter>)> {
        let bytes_max = disk.max_temp_directory_size() / 2;
        if disk.used_disk_space().saturating_add(bytes) > bytes_max {
            return None;
        }
        let shares = bytes.div_ceil((bytes_max / u64::from(SHARES)).max(1));
        let shares =
            Arc::clone(&self.shares).try_acquire_many_owned(shares.try_into().ok()?).ok()?;
        VectorFile::create(disk, shares).map_err(|error| self.fail(&error)).ok()
    }

    /// Stops the use of all files, and returns the error for the query that needed one.
    pub(crate) fn fail(&self, error: &io::Error) -> QueryError {
        if !self.has_failed.swap(true, Relaxed) {
            tracing::warn!(
                "a temporary file of vectors failed ({error}), so vectors are cached without \
                 quantisation until a restart; check query.spill_path and query.spill_bytes"
            );
        }
        ErrorKind::Unavailable
            .error(format!("a temporary file of vectors failed ({error}); retry the request"))
    }
}

impl VectorFile {
    fn create(
        disk: &Arc<DiskManager>,
        shares: OwnedSemaphorePermit,
    ) -> io::Result<(Self, Box<dyn SpillWriter>)> {
        let spill = disk.create_tmp_file("vectors")?;
        let path = spill.path().ok_or_else(|| io::Error::other("it is not a local file"))?;
        let (file, writer) = (File::open(path)?, spill.open_writer()?);
        // Without a name, the file disappears even if the process is killed.
        std::fs::remove_file(path)?;
        Ok((Self { file, _disk_space: spill, _shares: shares }, writer))
    }

    /// Fills `buffer` from a byte offset.
    pub(crate) fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }
}
