//! The decoded vectors of one data file, addressed by row position.
//! Searches and builds read them in place.

use std::sync::Arc;

use super::batch::LINE;
use super::metric::{Metric, Point, inverse_norm, squared_norm};
use super::row_set::RowSet;

/// One column of one data file or batch, for any metric.
#[derive(Debug)]
pub struct Vectors {
    dimension: usize,
    /// `padding` zeros that align the first row with a cache line, then the rows.
    values: Vec<f32>,
    padding: usize,
    inverse_norms: Vec<f32>,
    /// The rows that hold `dimension` finite components. The others are stored as zeros.
    valid: RowSet,
    /// The valid rows that are not all zeros.
    non_zero: RowSet,
}

/// A data file of the snapshot that is searched or indexed.
#[derive(Clone, Copy, Debug)]
pub struct Segment<'a> {
    /// Identifies the file in an index.
    pub path: &'a str,
    /// All rows of the file, including deleted ones.
    pub vectors: &'a Arc<Vectors>,
    /// The rows that are live and match the filter, or `None` for all.
    pub rows: Option<&'a RowSet>,
}

impl Vectors {
    /// An empty column with space for `rows` vectors.
    pub fn with_capacity(dimension: usize, rows: usize) -> Vectors {
        let mut values: Vec<f32> = Vec::with_capacity(rows * dimension + LINE);
        let padding = values.as_ptr().align_offset(LINE * 4) % LINE;
        values.resize(padding, 0.0);
        let (valid, non_zero) = (RowSet::none(rows), RowSet::none(rows));
        let inverse_norms = Vec::with_capacity(rows);
        Vectors { dimension, values, padding, inverse_norms, valid, non_zero }
    }

    /// An upper bound of [`bytes`](Self::bytes) for a column that stays within this capacity.
    pub fn estimate_bytes(dimension: usize, rows: usize) -> usize {
        let row_bytes = dimension.saturating_mul(4).saturating_add(4);
        rows.saturating_mul(row_bytes).saturating_add(rows / 4 + 512)
    }

    /// Appends the next row. A null, or a vector that is not finite or has another dimension, takes
    /// its position and is never found.
    ///
    /// # Panics
    /// If there are 2³² rows already.
    pub fn push(&mut self, vector: Option<&[f32]>) {
        let row = u32::try_from(self.len()).expect("a file has fewer than 2^32 rows");
        let vector = vector.filter(|it| it.len() == self.dimension && !it.is_empty());
        let Some((vector, norm)) =
            vector.map(|it| (it, squared_norm(it))).filter(|it| it.1.is_finite())
        else {
            self.values.resize(self.values.len() + self.dimension, 0.0);
            self.inverse_norms.push(f32::NAN);
            return;
        };
        self.values.extend_from_slice(vector);
        self.inverse_norms.push(inverse_norm(norm));
        self.valid.insert(row);
        if norm > 0.0 {
            self.non_zero.insert(row);
        }
    }

    /// The number of rows, valid or not.
    pub fn len(&self) -> usize {
        self.inverse_norms.len()
    }

    /// Whether there are no rows.
    pub fn is_empty(&self) -> bool {
        self.inverse_norms.is_empty()
    }

    /// The number of components of each vector.
    pub fn dimension(&self) -> usize {
        self.dimension
    }

    /// The vector of a row, if it is valid.
    pub fn get(&self, row: u32) -> Option<&[f32]> {
        self.valid.contains(row).then(|| self.point(row).values)
    }

    /// The memory that it takes.
    pub fn bytes(&self) -> usize {
        let floats = self.values.capacity() + self.inverse_norms.capacity();
        size_of::<Vectors>() + floats * 4 + self.valid.bytes() + self.non_zero.bytes()
    }

    #[inline]
    pub(super) fn point(&self, row: u32) -> Point<'_> {
        let start = self.padding + row as usize * self.dimension;
        let values = &self.values[start..start + self.dimension];
        Point { values, inverse_norm: self.inverse_norms[row as usize] }
    }

    /// Those of `rows` that have a distance under `metric` to a vector of `dimension` components.
    pub(super) fn usable(&self, metric: Metric, dimension: usize, rows: Option<&RowSet>) -> RowSet {
        let mut usable = match metric {
            _ if dimension != self.dimension => RowSet::default(),
            Metric::Cosine => self.non_zero.clone(),
            Metric::Euclidean => self.valid.clone(),
        };
        if let Some(rows) = rows {
            usable.intersect(rows);
        }
        usable
    }
}
