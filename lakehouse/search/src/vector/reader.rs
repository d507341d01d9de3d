//! Compares one query with the rows of one data file, in whichever form they are.
//! The floats of a quantised row are read only if its code cannot rule it out.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;

use prefetch_index::prefetch_index;

use super::batch::Fetch;
use super::code::{QueryCode, Scale};
use super::column::{Form, Part};
use super::exact::Nearest;
use super::metric::Point;
use super::quantized::Quantized;
use super::row_set::RowSet;
use super::vectors::Vectors;

/// Rows that a scan orders by their codes before it reads any floats.
const SCAN_ROWS_MAX: usize = 8192;

pub(super) enum Reader<'a> {
    Floats(&'a Vectors),
    Codes(&'a Quantized, QueryCode),
}

/// What memory holds of a row.
#[derive(Clone, Copy)]
pub(super) enum Row<'a> {
    Floats(Point<'a>),
    Code { code: &'a [i8], scale: &'a Scale, query: &'a QueryCode },
}

impl<'a> Reader<'a> {
    /// May be `None` if the file has no usable row.
    pub(super) fn new(part: &Part<'a>, query: &[f32]) -> Option<Reader<'a>> {
        Some(match part.form {
            Form::Floats(vectors) => Reader::Floats(vectors),
            Form::Quantized(quantized) => Reader::Codes(quantized, quantized.encode_query(query)?),
        })
    }

    #[inline]
    pub(super) fn row(&self, row: u32) -> Row<'_> {
        match self {
            Reader::Floats(vectors) => Row::Floats(vectors.point(row)),
            Reader::Codes(quantized, query) => {
                let (code, scale) = quantized.code(row);
                Row::Code { code, scale, query }
            }
        }
    }

    /// The exact score of a row.
    pub(super) fn score(&self, nearest: &Nearest, row: u32) -> io::Result<f64> {
        Ok(match self {
            Reader::Floats(vectors) => nearest.score(vectors.point(row).values),
            Reader::Codes(quantized, _) => nearest.score(&quantized.read(row)?),
        })
    }

    /// Adds a usable row to `nearest` if it belongs there.
    pub(super) fn consider(
        &self,
        nearest: &mut Nearest,
        segment: usize,
        row: u32,
    ) -> io::Result<()> {
        match self.row(row) {
            Row::Floats(point) => nearest.consider(segment, row, point),
            Row::Code { code, scale, query } => {
                if query.estimate(code, scale).lower_bound() <= nearest.farthest() {
                    nearest.add(segment, row, self.score(nearest, row)?);
                }
            }
        }
        Ok(())
    }

    /// Considers usable rows, and returns their number.
    pub(super) fn scan(
        &self,
        nearest: &mut Nearest,
        segment: usize,
        rows: &RowSet,
    ) -> io::Result<u64> {
        let (quantized, query) = match self {
            Reader::Floats(vectors) => return Ok(nearest.scan_usable(segment, vectors, rows)),
            Reader::Codes(quantized, query) => (quantized, query),
        };
        let (mut rows, mut count) = (rows.iter().peekable(), 0);
        while rows.peek().is_some() {
            let (farthest, mut possible) = (nearest.farthest(), Vec::new());
            for row in rows.by_ref().take(SCAN_ROWS_MAX) {
                let (code, scale) = quantized.code(row);
                let lower_bound = query.estimate(code, scale).lower_bound();
                if lower_bound <= farthest {
                    possible.push(Reverse((lower_bound.to_bits(), row)));
                }
                count += 1;
            }
            let mut possible = BinaryHeap::from(possible);
            while let Some(Reverse((lower_bound, row))) = possible.pop()
                && f64::from_bits(lower_bound) <= nearest.farthest()
            {
                nearest.add(segment, row, self.score(nearest, row)?);
            }
        }
        Ok(count)
    }
}

impl Nearest {
    /// [`scan`](Self::scan) for either form, with the same result. Fails if floats cannot be read.
    pub fn scan_part(&mut self, segment: usize, part: &Part<'_>) -> io::Result<u64> {
        let rows = part.usable(self.metric, self.query.len());
        Reader::new(part, &self.query).map_or(Ok(0), |reader| reader.scan(self, segment, &rows))
    }
}

impl Fetch for Row<'_> {
    #[inline]
    fn load_start(&self) -> u32 {
        match self {
            Row::Floats(point) => point.load_start(),
            Row::Code { code, scale, .. } => {
                prefetch_index(code, 0);
                prefetch_index(std::slice::from_ref(*scale), 0);
                0
            }
        }
    }

    #[inline]
    fn load_lines(&self) -> u32 {
        match self {
            Row::Floats(point) => point.load_lines(),
            // The search prefetches these while it compares the codes before them.
            Row::Code { .. } => 0,
        }
    }
}
