//! Warms one item of a plan, and accounts for its success or failure.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nilas_base::ByteRange;
use nilas_iceberg::fault::Fault;
use nilas_iceberg::footer::{self, NameMapping};

use crate::faults::is_repairable;
use crate::footers::{Footers, Keep, ParquetFile};
use crate::plan::{self, Item};
use crate::reader::{Extent, Piece, ReadTrouble};
use crate::registry::{FAILURES_SHOWN_MAX, Warmth};

/// The failures of one pass over a table.
#[derive(Default)]
pub(super) struct Failed {
    /// Whether something failed for a temporary reason.
    pub(super) has_temporary: bool,
    /// Whether something was warmed and then evicted.
    pub(super) has_evicted: bool,
    /// Files that are missing or damaged, and may be restored.
    pub(super) repairable: u32,
    /// The size of the footers that are cached but unusable.
    pub(super) cached_bytes: u64,
}

/// Why an item is not warm.
pub(super) enum Failure {
    Read(ReadTrouble),
    /// Its bytes are cached, but cannot be used.
    Unusable(Fault),
}

impl From<ReadTrouble> for Failure {
    fn from(trouble: ReadTrouble) -> Failure {
        Failure::Read(trouble)
    }
}

impl Failed {
    pub(super) fn add(&mut self, item: &Item, failure: &Failure) {
        match failure {
            Failure::Read(ReadTrouble::Later(_)) => self.has_temporary = true,
            Failure::Read(ReadTrouble::Refused(_)) => {
                self.repairable += u32::from(!item.is_refused)
            }
            Failure::Read(ReadTrouble::Elsewhere) => {}
            Failure::Unusable(fault) => {
                self.repairable += u32::from(is_repairable(fault));
                self.cached_bytes += item.bytes;
            }
        }
    }
}

pub(super) fn note(warmth: &mut Warmth, item: &Item, ended: Result<u64, Failure>) {
    let (text, fault) = match ended {
        Ok(origin_bytes) => {
            warmth.done += 1;
            warmth.done_bytes += item.bytes;
            warmth.origin_bytes += origin_bytes;
            return;
        }
        Err(Failure::Read(trouble)) => {
            let (location, cause) = (&item.location, trouble.cause());
            (format!("{location}: {cause}"), Fault::unreadable(location, cause))
        }
        Err(Failure::Unusable(fault)) => (fault.to_string(), fault),
    };
    warmth.failed += 1;
    if warmth.failures.len() < FAILURES_SHOWN_MAX {
        warmth.failures.push(text);
    }
    if !item.is_refused {
        warmth.faults.push(fault);
    }
}

/// Reads one item. Returns it with the number of bytes requested from the origin.
pub(super) async fn warm_one(
    footers: Footers,
    names: Option<Arc<NameMapping>>,
    mut item: Item,
    spare_bytes: Arc<AtomicU64>,
) -> (Item, Result<u64, Failure>) {
    let read = match item.footer_of {
        Some(bytes) => {
            let file = ParquetFile { location: item.location.clone(), bytes, names };
            warm_footer(&footers, &file, &mut item, &spare_bytes).await
        }
        None => {
            let read = footers.reader.read(&item.location, item.piece).await;
            read.map(|it| it.origin_bytes()).map_err(Failure::Read)
        }
    };
    (item, read)
}

/// Reads a footer, and the page indexes before it as far as there is room for them.
async fn warm_footer(
    footers: &Footers,
    file: &ParquetFile,
    item: &mut Item,
    spare_bytes: &AtomicU64,
) -> Result<u64, Failure> {
    let tail = footers.read_checked(file, Keep::AsMetadata).await?;
    if let Some(fault) = tail.fault(file) {
        return Err(Failure::Unusable(fault));
    }
    let (footer, mut origin_bytes) = (tail.footer.map_err(Failure::Unusable)?, tail.origin_bytes);
    let read_from = footer.start.min(tail.file_bytes.saturating_sub(footer::WINDOW_BYTES));
    let indexes = footer.indexes_start().map(|start| ByteRange { start, end: read_from });
    if let Some(indexes) = indexes.filter(|it| it.start < it.end) {
        let bytes = plan::sectors(indexes.len());
        let take = |spare: u64| spare.checked_sub(bytes);
        if spare_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok() {
            let (extent, tail_start) = (Extent::Range(indexes), Some(indexes.start));
            let piece = Piece { extent, tail_start, gives_bytes: false };
            origin_bytes += footers.reader.read(&item.location, piece).await?.origin_bytes();
            item.bytes += bytes;
        }
    }
    Ok(origin_bytes)
}
