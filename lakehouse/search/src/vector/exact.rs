//! The exact k nearest rows of any number of scans.
//! An estimate only rules out rows that cannot be among them; the rest are compared in double precision.

use std::collections::BinaryHeap;

use super::metric::{InvalidVector, Metric, Point, Scorer, inverse_norm, squared_norm};
use super::row_set::RowSet;
use super::vectors::Vectors;

/// A row that a search found.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Hit {
    /// The position of its segment in the search, or the number given to [`Nearest::scan`].
    pub segment: usize,
    /// Its position in that segment.
    pub row: u32,
    /// Its distance to the query.
    pub distance: f64,
}

/// Collects the k rows that are nearest to a query.
#[derive(Debug)]
pub struct Nearest {
    pub(super) metric: Metric,
    scorer: Scorer,
    pub(super) query: Vec<f32>,
    inverse_norm: f32,
    pub(super) k: usize,
    /// The score's bits, segment and row, farthest first. Non-negative floats order as their bits do.
    best: BinaryHeap<(u64, usize, u32)>,
}

impl Nearest {
    /// Starts a search, unless `query` has no distance to other vectors.
    pub fn new(metric: Metric, query: &[f32], k: usize) -> Result<Nearest, InvalidVector> {
        metric.check(query, query.len())?;
        Ok(Nearest {
            metric,
            scorer: Scorer::new(metric, query.len()),
            query: query.to_vec(),
            inverse_norm: inverse_norm(squared_norm(query)),
            k,
            best: BinaryHeap::new(),
        })
    }

    /// Considers `rows` of `vectors`, or all, and returns how many of them have a distance to the
    /// query. Vectors of another dimension have none.
    pub fn scan(&mut self, segment: usize, vectors: &Vectors, rows: Option<&RowSet>) -> u64 {
        self.scan_usable(segment, vectors, &vectors.usable(self.metric, self.query.len(), rows))
    }

    /// The nearest rows by ascending distance. Ties are ordered by segment and row.
    pub fn finish(self) -> Vec<Hit> {
        let hit = |(score, segment, row)| {
            let distance = self.scorer.distance(f64::from_bits(score));
            Hit { segment, row, distance }
        };
        self.best.into_sorted_vec().into_iter().map(hit).collect()
    }

    /// As [`scan`](Self::scan), for rows that [`Vectors::usable`] returned.
    pub(super) fn scan_usable(&mut self, segment: usize, vectors: &Vectors, rows: &RowSet) -> u64 {
        let mut count = 0;
        for row in rows.iter() {
            self.consider(segment, row, vectors.point(row));
            count += 1;
        }
        count
    }

    #[inline]
    pub(super) fn estimate(&self, point: Point<'_>) -> f64 {
        self.scorer.estimate(Point { values: &self.query, inverse_norm: self.inverse_norm }, point)
    }

    /// The exact score of a vector.
    pub(super) fn score(&self, vector: &[f32]) -> f64 {
        self.scorer.exact(&self.query, vector)
    }

    /// A row with a higher score is not among the nearest.
    pub(super) fn farthest(&self) -> f64 {
        if self.best.len() < self.k {
            return f64::INFINITY;
        }
        self.best.peek().map_or(f64::MIN, |it| f64::from_bits(it.0))
    }

    /// Forgets all rows.
    pub(super) fn clear(&mut self) {
        self.best.clear();
    }

    pub(super) fn consider(&mut self, segment: usize, row: u32, point: Point<'_>) {
        if self.scorer.lower_bound(self.estimate(point)) <= self.farthest() {
            self.add(segment, row, self.score(point.values));
        }
    }

    pub(super) fn add(&mut self, segment: usize, row: u32, score: f64) {
        self.best.push((score.to_bits(), segment, row));
        if self.best.len() > self.k {
            self.best.pop();
        }
    }
}
