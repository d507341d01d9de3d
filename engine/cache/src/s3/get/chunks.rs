//! Predicts where an open-ended read of a Parquet file ends. A reader that starts at a column chunk wants whole
//! chunks: as many as readers that started at that column have taken before, and at first one.
//!
//! The client has just read the footer, so it is in the cache. It is parsed here, on the shard, once for each such
//! response that meets a miss.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use nilas_base::{ByteRange, KIB};
use nilas_iceberg::footer::{Footer, FooterRead, Part, read_footer};
use nilas_origin::Signer;

use crate::home::residency;
use crate::object::mapping::Mapping;
use crate::port::read::read_range;
use crate::prefetch::history::{ColumnKey, ReaderHistory, Run};
use crate::prefetch::is_followed_here;
use crate::shard::Shard;
use crate::telemetry::scan_feed::is_parquet;

/// The footer's length and the magic number.
const TRAILER_BYTES: u64 = 8;
/// Parsing a larger footer would hold up the shard for over a millisecond. This one has about 5,000 chunks.
const FOOTER_BYTES_MAX: u64 = 512 * KIB;

/// The chunks from a read's start on.
pub(super) struct Chunks {
    column: ColumnKey,
    /// Sorted by offset; never empty.
    ranges: Vec<ByteRange>,
    /// How many chunks earlier readers consumed.
    run: Option<Run>,
}

impl Chunks {
    /// `None` unless the file's footer is cached and has a chunk that starts at `start`.
    pub(super) async fn load(
        shard: &Rc<Shard>,
        (mapping, signer): (&Arc<Mapping>, &Signer),
        start: u64,
        history: &ReaderHistory,
    ) -> Option<Chunks> {
        if start == 0 || !is_parquet(&mapping.name.key) {
            return None;
        }
        let footer = cached_footer(shard, mapping, signer).await?;
        let data = footer.spans.iter().filter(|span| span.part == Part::Data);
        let mut spans = data.skip_while(|span| span.range.start < start).peekable();
        let first = spans.peek().filter(|span| span.range.start == start)?;
        let column =
            ColumnKey::new(&mapping.name, &footer.columns.get(first.column as usize)?.path);
        let ranges = spans.map(|span| span.range).collect();
        Some(Chunks { column, ranges, run: history.run(column) })
    }

    pub(super) fn first_end(&self) -> u64 {
        self.end_of(1)
    }

    /// Where the read probably ends.
    pub(super) fn expected_end(&self) -> u64 {
        self.end_of(self.run.map_or(1, |run| run.last))
    }

    /// Whether the column has had readers, and none of them has gone beyond `offset`.
    pub(super) fn is_beyond_all_readers(&self, offset: u64) -> bool {
        self.run.is_some_and(|run| offset >= self.end_of(run.longest))
    }

    /// Records a read that ended near `taken_end`, and returns the end of its last chunk.
    ///
    /// Cached bytes also reach clients that do not read them. So a longer run than expected counts only if the
    /// client `has_outstayed` its boundary.
    pub(super) fn learn(
        &self,
        history: &ReaderHistory,
        taken_end: u64,
        has_outstayed: bool,
    ) -> u64 {
        let count = self.ranges.partition_point(|chunk| chunk.start + chunk.len() / 2 < taken_end);
        // The client read only a dictionary or a few pages.
        if count == 0 {
            return taken_end;
        }
        let (count, expected) = (count as u16, self.run.map_or(1, |run| run.last));
        let is_shorter = count < expected && usize::from(count) < self.ranges.len();
        history.note_run(self.column, if has_outstayed || is_shorter { count } else { expected });
        self.end_of(count)
    }

    fn end_of(&self, count: u16) -> u64 {
        self.ranges[usize::from(count).clamp(1, self.ranges.len()) - 1].end
    }
}

async fn cached_footer(
    shard: &Rc<Shard>,
    mapping: &Arc<Mapping>,
    signer: &Signer,
) -> Option<Footer> {
    let trailer = cached_end(shard, mapping, signer, TRAILER_BYTES).await?;
    let Ok(FooterRead::Needs(count @ ..=FOOTER_BYTES_MAX)) =
        read_footer(&trailer, mapping.length, None)
    else {
        return None;
    };
    let end = cached_end(shard, mapping, signer, count).await?;
    match read_footer(&end, mapping.length, None) {
        Ok(FooterRead::Whole(footer)) => Some(footer),
        Ok(FooterRead::Needs(_)) | Err(_) => None,
    }
}

/// The last bytes of an object. In a cluster, the client may have read them through another member, so the owner node is
/// assumed to have them.
async fn cached_end(
    shard: &Rc<Shard>,
    mapping: &Arc<Mapping>,
    signer: &Signer,
    count: u64,
) -> Option<Bytes> {
    let range = ByteRange::new(mapping.length.checked_sub(count)?, mapping.length);
    // Bytes in flight do not count: they may be the end of the response that opened the object.
    if is_followed_here(shard, &mapping.name)
        && !residency::is_resident(shard, mapping, range).await
    {
        return None;
    }
    read_range(shard, Arc::clone(mapping), range, signer, false).await?.ok()
}
