//! Turns the offsets and lengths of a footer into disjoint ranges. Engines read files in which these are
//! imprecise, so only a chunk with values that cannot be located is an error. Any other range that makes no
//! sense is dropped, and a range that runs into the next is cut short.

use nilas_base::ByteRange;

use super::error::{FooterError, Result};
use super::{HEAD_BYTES, Part, Span};

/// The offsets and lengths of a column chunk, as written.
#[derive(Default)]
pub(super) struct Chunk {
    /// It has a `file_path`. PyArrow ignores that and reads the chunk from this file.
    pub(super) names_file: bool,
    pub(super) is_encrypted: bool,
    pub(super) values: Option<i64>,
    /// The offset of the first data page, and the length of all pages.
    pub(super) data: Extent,
    pub(super) dictionary: Option<i64>,
    pub(super) offset_index: Extent,
    pub(super) column_index: Extent,
    pub(super) bloom_filter: Extent,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Extent {
    pub(super) offset: Option<i64>,
    pub(super) length: Option<i64>,
}

impl Chunk {
    /// All pages. They start with the dictionary, unless its offset is 0 or outside the chunk, which writers use
    /// for "none". A chunk without values may have a dictionary and a data page offset of 0.
    fn pages(&self) -> Extent {
        let (Some(data), Some(length)) = (self.data.offset, self.data.length) else {
            return self.data;
        };
        let head = HEAD_BYTES as i64;
        let is_first =
            |at: &i64| *at >= head && (data < head || (*at < data && data - at < length));
        Extent { offset: self.dictionary.filter(is_first).or(Some(data)), ..self.data }
    }
}

/// Collects the ranges of one file.
pub(super) struct Layout {
    footer_start: u64,
    file_bytes: u64,
    /// Chunks that hold values.
    required: Vec<Span>,
    /// Indexes, Bloom filters and the other chunks.
    optional: Vec<Span>,
}

impl Layout {
    pub(super) fn new(footer_start: u64, file_bytes: u64) -> Layout {
        Layout { footer_start, file_bytes, required: Vec::new(), optional: Vec::new() }
    }

    pub(super) fn add(&mut self, row_group: u32, column: u32, chunk: &Chunk) -> Result<()> {
        let span = |part, range| Span { row_group, column, part, range };
        let pages = self.range(chunk.pages()).map(|range| span(Part::Data, range));
        if chunk.values == Some(0) || chunk.data.length == Some(0) || chunk.names_file {
            self.optional.extend(pages);
        } else if pages.is_some() {
            self.required.extend(pages);
        } else if chunk.is_encrypted {
            return Err(FooterError::Encrypted);
        } else {
            return Err(FooterError::Damaged("a column chunk lies outside the file's data"));
        }
        // Before format 2.10 a Bloom filter has no length: it extends to whatever follows.
        let Extent { offset, length } = chunk.bloom_filter;
        let rest = offset.map(|offset| (self.footer_start as i64).saturating_sub(offset));
        for (part, place) in [
            (Part::OffsetIndex, chunk.offset_index),
            (Part::ColumnIndex, chunk.column_index),
            (Part::BloomFilter, Extent { offset, length: length.or(rest) }),
        ] {
            self.optional.extend(self.range(place).map(|range| span(part, range)));
        }
        Ok(())
    }

    /// `None` if it is empty, starts outside the data or ends outside the file.
    fn range(&self, place: Extent) -> Option<ByteRange> {
        let start = u64::try_from(place.offset?).ok()?;
        let end = start + u64::try_from(place.length?).ok()?;
        let is_inside = (HEAD_BYTES..self.footer_start).contains(&start) && end <= self.file_bytes;
        (is_inside && start < end).then(|| ByteRange::new(start, end.min(self.footer_start)))
    }

    /// The ranges by position: disjoint, and none empty.
    pub(super) fn into_spans(self) -> Result<Vec<Span>> {
        let Layout { required: mut spans, mut optional, .. } = self;
        spans.sort_by_key(|span| span.range.start);
        // Row groups may share the chunk of a column, but columns may not.
        spans.dedup_by_key(|span| (span.range.start, span.column));
        if spans.windows(2).any(|pair| pair[0].range.start == pair[1].range.start) {
            return Err(FooterError::Damaged("two columns start at the same offset"));
        }
        cut_overlaps(&mut spans);
        optional.retain(|span| {
            let after = spans.partition_point(|data| data.range.start <= span.range.start);
            spans[..after].last().is_none_or(|data| data.range.end <= span.range.start)
        });
        spans.append(&mut optional);
        spans.sort_by_key(|span| span.range.start);
        spans.dedup_by_key(|span| span.range.start);
        cut_overlaps(&mut spans);
        Ok(spans)
    }
}

/// Ends each span no later than the start of the next.
fn cut_overlaps(spans: &mut [Span]) {
    let mut next = u64::MAX;
    for span in spans.iter_mut().rev() {
        span.range.end = span.range.end.min(next);
        next = span.range.start;
    }
}
