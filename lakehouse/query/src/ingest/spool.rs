//! The temporary files of an upload, and the memory for reading them.
//! They are spill files of DataFusion's disk manager, so they count towards `query.spill_bytes`.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use datafusion::execution::memory_pool::{MemoryConsumer, MemoryLimit, MemoryReservation};
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::execution::{SpillFile, SpillWriter};
use nilas_base::{KIB, MIB};

use crate::error::{ErrorKind, QueryError, Result};

/// Bytes that are read or written at a time.
pub(crate) const BUFFER_BYTES: u64 = MIB;
/// Bytes from which a file's format and encoding are recognised.
const START_BYTES: u64 = KIB;
/// Eight blocks may be in work, and a byte of text may become 16 in a batch. This leaves the
/// writer half of the query's memory.
const BLOCKS_PER_QUERY: u64 = 256;
/// How DataFusion's error for a full spill directory names its own setting.
const SPILL_LIMIT_MARK: &str = "max_temp_directory_size";

/// A complete temporary file, read by position from any thread.
#[derive(Clone)]
pub(crate) struct Spool {
    pub file: Arc<File>,
    pub length: u64,
    /// Where the content starts: after the byte order mark, if there is one.
    pub offset: u64,
    /// The query's memory pool and the disk manager.
    pub runtime: Arc<RuntimeEnv>,
    _disk_space: Arc<dyn SpillFile>,
}

impl Spool {
    /// Up to `bytes_max` bytes from `offset`.
    pub(crate) fn read(&self, offset: u64, bytes_max: u64) -> Result<Vec<u8>> {
        let mut bytes = vec![0; bytes_max.min(self.length.saturating_sub(offset)) as usize];
        self.file.read_exact_at(&mut bytes, offset).map_err(disk_error)?;
        Ok(bytes)
    }

    /// The first bytes of the content.
    pub(crate) fn start(&self) -> Result<Vec<u8>> {
        self.read(self.offset, START_BYTES)
    }

    /// See [`block_bytes`].
    pub(crate) fn block_bytes(&self) -> u64 {
        block_bytes(&self.runtime)
    }

    /// An empty share of the query's memory.
    pub(crate) fn reservation(&self) -> MemoryReservation {
        reservation(&self.runtime, "the file's rows")
    }
}

/// The most memory that the query can get.
pub(crate) fn memory_bytes(runtime: &RuntimeEnv) -> u64 {
    match runtime.memory_pool.memory_limit() {
        MemoryLimit::Finite(bytes) => bytes as u64,
        _ => u64::MAX,
    }
}

/// The amount of text that becomes one batch. It shrinks if the query has little memory.
pub(crate) fn block_bytes(runtime: &RuntimeEnv) -> u64 {
    (memory_bytes(runtime) / BLOCKS_PER_QUERY).clamp(KIB, MIB)
}

/// An empty share of the query's memory. Errors name `purpose`.
pub(crate) fn reservation(runtime: &RuntimeEnv, purpose: &str) -> MemoryReservation {
    MemoryConsumer::new(purpose).register(&runtime.memory_pool)
}

/// A temporary file that is still growing.
pub(crate) struct SpoolWriter {
    writer: Box<dyn SpillWriter>,
    spool: Spool,
}

impl SpoolWriter {
    pub(crate) fn new(runtime: &Arc<RuntimeEnv>) -> Result<Self> {
        let spill = runtime.disk_manager.create_tmp_file("upload").map_err(disk_error)?;
        let path = spill.path().ok_or_else(|| disk_error("it is not a local file"))?;
        let file = Arc::new(File::open(path).map_err(disk_error)?);
        // Without a name, the file disappears even if the process is killed.
        std::fs::remove_file(path).map_err(disk_error)?;
        let writer = spill.open_writer().map_err(disk_error)?;
        let runtime = runtime.clone();
        let spool = Spool { file, length: 0, offset: 0, runtime, _disk_space: spill };
        Ok(Self { writer, spool })
    }

    /// The bytes written so far.
    pub(crate) fn length(&self) -> u64 {
        self.spool.length
    }

    /// Appends to the page cache on the calling thread, as DataFusion's operators do when they spill.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.spool.length += bytes.len() as u64;
        self.writer.write_all(bytes).map_err(write_error)
    }

    pub(crate) fn finish(mut self) -> Result<Spool> {
        self.writer.finish().map_err(disk_error)?;
        Ok(self.spool)
    }
}

fn write_error(error: io::Error) -> QueryError {
    if !error.to_string().contains(SPILL_LIMIT_MARK) {
        return disk_error(error);
    }
    ErrorKind::LimitExceeded.error(
        "the upload and the running queries need more disk space than query.spill_bytes; split \
         the file, or raise the setting",
    )
}

pub(crate) fn disk_error(error: impl std::fmt::Display) -> QueryError {
    ErrorKind::Internal
        .error(format!("the upload's temporary file failed ({error}); check query.spill_path"))
}
