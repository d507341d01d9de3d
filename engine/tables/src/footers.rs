//! Reads Parquet footers through the cache, parses them, and stores them for the next file index.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use nilas_base::ByteRange;
use nilas_cache::port::read::ReadError;
use nilas_iceberg::fault::Fault;
use nilas_iceberg::footer::{self, Footer, FooterError, FooterRead, NameMapping};
use nilas_iceberg::mapper::FooterCache;

use super::faults::is_repairable;
use super::read::blocking;
use super::reader::{Extent, Piece, ReadTrouble, Reader};

/// Reads for one footer: two to find the size of a file that is not as listed, the window, and a larger footer.
const READS_MAX: usize = 4;

/// A file that may have a footer.
#[derive(Clone, Debug)]
pub(super) struct ParquetFile {
    pub(super) location: Box<str>,
    /// Its size according to its manifest; 0 if unknown.
    pub(super) bytes: u64,
    /// Its table's field ids, for a file that has none.
    pub(super) names: Option<Arc<NameMapping>>,
}

/// Where a footer's bytes are cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Keep {
    /// In the metadata store. Used by the warmer, which tracks that store's budget.
    AsMetadata,
    /// In the metadata store if the warmer has put them there, otherwise in the data store.
    AsItIs,
}

/// What the end of a file holds.
pub(super) struct Tail {
    /// The footer, or why there is no usable one.
    pub(super) footer: Result<Footer, Fault>,
    /// The actual size of the file.
    pub(super) file_bytes: u64,
    /// Bytes that were requested from the origin.
    pub(super) origin_bytes: u64,
}

impl Tail {
    /// What is wrong with the file. Most engines fail on a file whose size is not as listed.
    pub(super) fn fault(&self, file: &ParquetFile) -> Option<Fault> {
        let sizes = (file.bytes != 0 && file.bytes != self.file_bytes).then(|| {
            format!("it has {} bytes, but its manifest says {}", self.file_bytes, file.bytes)
        });
        match (&self.footer, sizes) {
            (Err(Fault::Damaged { path, what }), Some(sizes)) => {
                Some(Fault::damaged(path, format!("{what}; {sizes}")))
            }
            (Err(fault), _) => Some(fault.clone()),
            (Ok(_), sizes) => Some(Fault::contradicted(&file.location, sizes?)),
        }
    }
}

/// Reads footers. Clones share the cache of parsed footers.
#[derive(Clone)]
pub(super) struct Footers {
    pub(super) reader: Arc<Reader>,
    pub(super) parsed: Arc<Mutex<FooterCache>>,
}

impl Footers {
    /// Reads the window at the end of a file, and more if the footer is larger. An error means that the bytes are
    /// unavailable; bytes that are no footer are reported in the [`Tail`].
    pub(super) async fn read(&self, file: &ParquetFile, keep: Keep) -> Result<Tail, ReadTrouble> {
        let (mut file_bytes, mut wanted) = (file.bytes, footer::WINDOW_BYTES);
        let mut origin_bytes = 0;
        let tail = |footer: Result<Footer, FooterError>, file_bytes, origin_bytes| {
            let footer = footer.map_err(|error| error.at(&file.location));
            Ok(Tail { footer, file_bytes, origin_bytes })
        };
        for _ in 0..READS_MAX {
            let piece = last_bytes(file_bytes, wanted, keep);
            let (bytes, actual_bytes) = match self.reader.read(&file.location, piece).await {
                Ok(read) => {
                    origin_bytes += read.origin_bytes();
                    (read.bytes, Some(read.object_bytes))
                }
                // The file ends before the range starts.
                Err(trouble) if trouble == ReadError::Status(416).into() => (Bytes::new(), None),
                Err(trouble) => return Err(trouble),
            };
            if actual_bytes.unwrap_or(0) != file_bytes {
                file_bytes = actual_bytes.unwrap_or(0);
                continue;
            }
            let (footers, file) = (self.clone(), ParquetFile { bytes: file_bytes, ..file.clone() });
            match blocking(move || footers.parse(&file, &bytes)).await {
                Ok(FooterRead::Needs(bytes)) => wanted = bytes,
                Ok(FooterRead::Whole(footer)) => return tail(Ok(footer), file_bytes, origin_bytes),
                Err(error) => return tail(Err(error), file_bytes, origin_bytes),
            }
        }
        Err(ReadTrouble::Later("the file changed while its footer was being read".to_owned()))
    }

    /// Like [`Footers::read`], but confirms damage in cached bytes with the origin, where the file may have been
    /// repaired.
    pub(super) async fn read_checked(
        &self,
        file: &ParquetFile,
        keep: Keep,
    ) -> Result<Tail, ReadTrouble> {
        let tail = self.read(file, keep).await?;
        if tail.origin_bytes > 0 || !tail.fault(file).is_some_and(|it| is_repairable(&it)) {
            return Ok(tail);
        }
        self.reader.revalidate(&file.location).await?;
        self.read(file, keep).await
    }

    /// Blocks while an index is being built, so it must not run on the threads that serve clients' misses.
    fn parse(&self, file: &ParquetFile, tail: &[u8]) -> Result<FooterRead, FooterError> {
        let read = footer::read_footer(tail, file.bytes, file.names.as_deref())?;
        if let FooterRead::Whole(footer) = &read
            && let Some((bucket, key)) = self.reader.places().object(&file.location)
        {
            let mut parsed = self.parsed.lock().unwrap_or_else(PoisonError::into_inner);
            parsed.insert(bucket.as_bytes(), key.as_bytes(), footer);
        }
        Ok(read)
    }
}

/// The last `count` bytes of a file; `file_bytes` is 0 if its size is unknown.
fn last_bytes(file_bytes: u64, count: u64, keep: Keep) -> Piece {
    if file_bytes == 0 {
        return Piece { extent: Extent::Last(count), tail_start: None, gives_bytes: true };
    }
    let range = ByteRange::new(file_bytes.saturating_sub(count), file_bytes);
    let tail_start = (keep == Keep::AsMetadata).then_some(range.start);
    Piece { extent: Extent::Range(range), tail_start, gives_bytes: true }
}
