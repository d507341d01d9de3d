//! The writes that the bucket does not hold yet, as ranges over the stored content, without I/O.
//! A checkpoint freezes them, and later writes go on top. The data is shared with the log's records.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
use nilas_base::ByteRange;

use crate::format::CHUNK_BYTES;

/// What a range holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fill {
    Data(Bytes),
    Zeros,
    /// It was not written, so the layer below decides.
    Below,
}

/// Ranges that do not overlap, by their start. Each has its end, and its data or `None` for zeros.
#[derive(Debug, Default)]
pub(crate) struct Layer(BTreeMap<u64, (u64, Option<Bytes>)>);

/// The chunks that a layer affects, in ascending order.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Touched {
    /// Those that have to be merged.
    pub(crate) chunks: Vec<u32>,
    /// The starts and ends of runs of chunks that are all zeros.
    pub(crate) trims: Vec<(u32, u32)>,
}

impl Layer {
    /// Overwrites a range that is not empty.
    pub(crate) fn insert(&mut self, range: ByteRange, data: Option<Bytes>) {
        self.split_at(range.start);
        self.split_at(range.end);
        while let Some((&start, _)) = self.0.range(range.start..range.end).next() {
            self.0.remove(&start);
        }
        self.0.insert(range.start, (range.end, data));
    }

    fn split_at(&mut self, offset: u64) {
        if let Some((&start, (end, data))) = self.0.range_mut(..offset).next_back()
            && *end > offset
        {
            let rest = data.as_mut().map(|data| data.split_off((offset - start) as usize));
            let end = std::mem::replace(end, offset);
            self.0.insert(offset, (end, rest));
        }
    }

    /// The start of a range that is not empty, as far as it has one fill.
    pub(crate) fn first_piece(&self, range: ByteRange) -> (ByteRange, Fill) {
        let until = |end: u64| ByteRange::new(range.start, end.min(range.end));
        match self.0.range(..=range.start).next_back().filter(|(_, (end, _))| *end > range.start) {
            Some((_, (end, None))) => (until(*end), Fill::Zeros),
            Some((start, (end, Some(data)))) => {
                let (piece, skip) = (until(*end), (range.start - start) as usize);
                (piece, Fill::Data(data.slice(skip..skip + piece.len() as usize)))
            }
            None => {
                let next = self.0.range(range.start..).next();
                (until(next.map_or(range.end, |(start, _)| *start)), Fill::Below)
            }
        }
    }

    pub(crate) fn touched(&self) -> Touched {
        let mut touched = Touched::default();
        for (start, (end, data)) in &self.0 {
            let (first, last) = ((start / CHUNK_BYTES) as u32, end.div_ceil(CHUNK_BYTES) as u32);
            let whole = (start.div_ceil(CHUNK_BYTES) as u32, (end / CHUNK_BYTES) as u32);
            if data.is_none() && whole.0 < whole.1 {
                touched.chunks.extend((first..whole.0).chain(whole.1..last));
                touched.trims.push(whole);
            } else {
                touched.chunks.extend(first..last);
            }
        }
        touched.chunks.dedup();
        touched
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Dirty {
    pub(crate) recent: Layer,
    /// What the running checkpoint uploads.
    pub(crate) frozen: Layer,
}

impl Dirty {
    /// As [`Layer::first_piece`], through both layers.
    pub(crate) fn first_piece(&self, range: ByteRange) -> (ByteRange, Fill) {
        match self.recent.first_piece(range) {
            (gap, Fill::Below) => self.frozen.first_piece(gap),
            piece => piece,
        }
    }
}

/// Copies the written parts of a range to `target`, which has its length, and returns the other parts.
pub(crate) fn overlay(
    first_piece: impl Fn(ByteRange) -> (ByteRange, Fill),
    range: ByteRange,
    target: &mut [u8],
) -> Vec<ByteRange> {
    let (mut rest, mut gaps) = (range, Vec::new());
    while !rest.is_empty() {
        let (piece, fill) = first_piece(rest);
        let target = &mut target[(piece.start - range.start) as usize..][..piece.len() as usize];
        match fill {
            Fill::Data(data) => target.copy_from_slice(&data),
            Fill::Zeros => target.fill(0),
            Fill::Below => gaps.push(piece),
        }
        rest.start = piece.end;
    }
    gaps
}
