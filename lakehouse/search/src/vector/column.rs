//! A data file's vectors in either form: floats, or codes whose floats are in a file.

use std::io;
use std::sync::Arc;

use super::metric::Metric;
use super::quantized::Quantized;
use super::row_set::RowSet;
use super::vectors::{Segment, Vectors};

/// The vectors of one data file. Its methods fail only if the file of a [`Quantized`] cannot be read.
pub enum Column {
    /// All in memory.
    Floats(Arc<Vectors>),
    /// Searches with another metric than its own panic.
    Quantized(Box<Quantized>),
}

/// Like a [`Segment`], but made by [`Column::part`] for either form.
#[derive(Clone, Copy)]
pub struct Part<'a> {
    pub(super) path: &'a str,
    pub(super) form: Form<'a>,
    pub(super) rows: Option<&'a RowSet>,
}

#[derive(Clone, Copy)]
pub(super) enum Form<'a> {
    Floats(&'a Vectors),
    Quantized(&'a Quantized),
}

impl Column {
    /// The `rows` that are live and match the filter, or all, of the data file at `path`.
    pub fn part<'a>(&'a self, path: &'a str, rows: Option<&'a RowSet>) -> Part<'a> {
        let form = match self {
            Column::Floats(vectors) => Form::Floats(vectors),
            Column::Quantized(quantized) => Form::Quantized(quantized),
        };
        Part { path, form, rows }
    }

    /// The memory that it takes.
    pub fn bytes(&self) -> usize {
        match self {
            Column::Floats(vectors) => vectors.bytes(),
            Column::Quantized(quantized) => quantized.bytes(),
        }
    }

    /// The vector of a row, if it is valid.
    pub fn get(&self, row: u32) -> io::Result<Option<Vec<f32>>> {
        match self {
            Column::Floats(vectors) => Ok(vectors.get(row).map(<[f32]>::to_vec)),
            Column::Quantized(it) => it.usable.contains(row).then(|| it.read(row)).transpose(),
        }
    }

    /// All rows in memory, as a build needs them.
    pub fn floats(&self) -> io::Result<Arc<Vectors>> {
        let quantized = match self {
            Column::Floats(vectors) => return Ok(Arc::clone(vectors)),
            Column::Quantized(quantized) => quantized,
        };
        let mut vectors = Vectors::with_capacity(quantized.dimension, quantized.len());
        for row in 0..quantized.len() as u32 {
            vectors.push(self.get(row)?.as_deref());
        }
        Ok(Arc::new(vectors))
    }
}

impl<'a> From<&Segment<'a>> for Part<'a> {
    fn from(segment: &Segment<'a>) -> Part<'a> {
        Part { path: segment.path, form: Form::Floats(segment.vectors), rows: segment.rows }
    }
}

impl Part<'_> {
    /// Those of its rows that have a distance under `metric` to a vector of `dimension` components.
    pub fn usable(&self, metric: Metric, dimension: usize) -> RowSet {
        match self.form {
            Form::Floats(vectors) => vectors.usable(metric, dimension, self.rows),
            Form::Quantized(quantized) if quantized.dimension != dimension => RowSet::default(),
            Form::Quantized(quantized) => {
                assert_eq!(quantized.metric, metric, "codes serve one metric");
                let mut usable = quantized.usable.clone();
                self.rows.inspect(|rows| usable.intersect(rows));
                usable
            }
        }
    }

    /// The file's number of rows, and their dimension.
    pub(super) fn shape(&self) -> (usize, usize) {
        match self.form {
            Form::Floats(vectors) => (vectors.len(), vectors.dimension()),
            Form::Quantized(quantized) => (quantized.len(), quantized.dimension),
        }
    }
}
