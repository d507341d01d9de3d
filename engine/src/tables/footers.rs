//! Parquet footers: read through the cache, parsed, and kept for the next index, whoever had them read.

use std::sync::{Arc, Mutex, PoisonError};

use nilas_base::ByteRange;
use nilas_iceberg::footer::{self, Footer, FooterRead, NameMapping};
use nilas_iceberg::mapper::FooterCache;

use super::read::blocking;
use super::reader::{Extent, Piece, ReadTrouble, Reader};

/// A file that may have a footer.
#[derive(Clone, Debug)]
pub(super) struct ParquetFile {
    pub(super) location: Box<str>,
    pub(super) bytes: u64,
    /// Its table's field ids, for a file that has none.
    pub(super) names: Option<Arc<NameMapping>>,
}

/// Where a footer's bytes are cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Keep {
    /// In the metadata store: for the warmer, which knows how much room there is.
    AsMetadata,
    /// Where the warmer has put them, else among the data.
    AsItIs,
}

/// Reads footers; clones are the same.
#[derive(Clone)]
pub(super) struct Footers {
    pub(super) reader: Arc<Reader>,
    pub(super) parsed: Arc<Mutex<FooterCache>>,
}

impl Footers {
    /// A file's footer, where it has one that can be read: the window at its end, and once more of it where
    /// the footer is larger. Also gives the bytes that the origin was asked for.
    pub(super) async fn read(
        &self,
        file: &ParquetFile,
        keep: Keep,
    ) -> Result<(Option<Footer>, u64), ReadTrouble> {
        let mut wanted = footer::WINDOW_BYTES;
        let mut origin_bytes = 0;
        for _ in 0..2 {
            let range = ByteRange::new(file.bytes.saturating_sub(wanted), file.bytes);
            let tail_start = (keep == Keep::AsMetadata).then_some(range.start);
            let piece = Piece { extent: Extent::Range(range), tail_start, gives_bytes: true };
            let read = self.reader.read(&file.location, piece).await?;
            origin_bytes += read.origin_bytes();
            let (footers, file) = (self.clone(), file.clone());
            match blocking(move || footers.parse(&file, &read.bytes)).await {
                Some(FooterRead::Whole(footer)) => return Ok((Some(footer), origin_bytes)),
                Some(FooterRead::Needs(bytes)) => wanted = bytes,
                // Puffin, encrypted or damaged: its bytes are at hand all the same.
                None => break,
            }
        }
        Ok((None, origin_bytes))
    }

    /// Blocks while an index is built: not for the threads that carry clients' misses.
    fn parse(&self, file: &ParquetFile, tail: &[u8]) -> Option<FooterRead> {
        let read = footer::read_footer(tail, file.bytes, file.names.as_deref()).ok()?;
        if let FooterRead::Whole(footer) = &read {
            let (bucket, key) = self.reader.places().object(&file.location)?;
            let mut parsed = self.parsed.lock().unwrap_or_else(PoisonError::into_inner);
            parsed.insert(bucket.as_bytes(), key.as_bytes(), footer);
        }
        Some(read)
    }
}
