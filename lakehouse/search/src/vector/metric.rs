//! Metrics, the validation of vectors, and distances.
//! Searches compare single-precision SIMD estimates, and report double-precision distances.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use diskann_vector::distance::{self as simd, Distance};

/// The most components of a vector.
pub const DIMENSION_MAX: usize = 65_536;
/// With norms in this range, a single-precision dot product neither overflows nor underflows.
const ORDINARY_NORMS: RangeInclusive<f64> = 1e-12..=1e15;
/// Below this cosine distance, the rounding error of an estimate is no longer small beside it.
const COSINE_ESTIMATE_MIN: f32 = 1e-4;
/// Squared distances outside this range may have overflowed, or lost terms to underflow.
const EUCLIDEAN_ESTIMATES: RangeInclusive<f32> = 1e-24..=f32::MAX;

/// How the distance between two vectors is measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Metric {
    /// One minus the cosine similarity, from 0 to 2.
    #[default]
    Cosine,
    /// The length of the difference, not squared.
    Euclidean,
}

/// Why a vector cannot be stored or searched for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidVector {
    /// It has another number of components than the column.
    #[error("the vector has dimension {actual}, but must have dimension {expected}")]
    Dimension {
        /// The vector's.
        actual: usize,
        /// The column's.
        expected: usize,
    },
    /// It is empty, or longer than [`DIMENSION_MAX`].
    #[error("the vector has dimension {0}, but must have from 1 to {DIMENSION_MAX} components")]
    Length(usize),
    /// The component at this position is NaN.
    #[error("component {0} of the vector is NaN; all must be finite")]
    NotANumber(usize),
    /// The component at this position is infinite.
    #[error("component {0} of the vector is infinity as a 32-bit float; all must be finite")]
    Infinite(usize),
    /// All components are zero, and the metric is cosine.
    #[error("a zero vector has no cosine distance; use a non-zero vector or the euclidean metric")]
    Zero,
}

impl Metric {
    /// The name in SQL and in table properties.
    pub fn name(self) -> &'static str {
        match self {
            Metric::Cosine => "cosine",
            Metric::Euclidean => "euclidean",
        }
    }

    /// Checks that `vector` has `dimension` components and a distance to other vectors.
    pub fn check(self, vector: &[f32], dimension: usize) -> Result<(), InvalidVector> {
        if vector.len() != dimension {
            return Err(InvalidVector::Dimension { actual: vector.len(), expected: dimension });
        }
        if !(1..=DIMENSION_MAX).contains(&dimension) {
            return Err(InvalidVector::Length(dimension));
        }
        match vector.iter().position(|it| !it.is_finite()) {
            Some(at) if vector[at].is_nan() => Err(InvalidVector::NotANumber(at)),
            Some(at) => Err(InvalidVector::Infinite(at)),
            None if self == Metric::Cosine && vector.iter().all(|it| *it == 0.0) => {
                Err(InvalidVector::Zero)
            }
            None => Ok(()),
        }
    }
}

impl fmt::Display for Metric {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

impl FromStr for Metric {
    type Err = String;

    fn from_str(name: &str) -> Result<Metric, String> {
        [Metric::Cosine, Metric::Euclidean]
            .into_iter()
            .find(|metric| metric.name().eq_ignore_ascii_case(name))
            .ok_or_else(|| format!("unknown metric {name:?}; use 'cosine' or 'euclidean'"))
    }
}

/// A vector, with what a cosine estimate needs beside it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Point<'a> {
    pub(super) values: &'a [f32],
    /// From [`inverse_norm`].
    pub(super) inverse_norm: f32,
}

/// Zero only for a zero vector, and finite exactly if all components are.
pub(super) fn squared_norm(vector: &[f32]) -> f64 {
    sum(vector, vector, |x, _| x * x)
}

/// NaN for a vector that is too long or too short for single precision.
pub(super) fn inverse_norm(squared_norm: f64) -> f32 {
    let norm = squared_norm.sqrt();
    if ORDINARY_NORMS.contains(&norm) { norm.recip() as f32 } else { f32::NAN }
}

/// Computes *scores*: cosine distances, or squared Euclidean distances. They are never negative.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scorer {
    metric: Metric,
    /// The best kernel for this processor: a negated dot product, or a squared distance.
    kernel: Distance<f32, f32>,
    /// Bounds an estimate's error: absolute for cosine, relative for Euclidean.
    error: f64,
}

impl Scorer {
    pub(super) fn new(metric: Metric, dimension: usize) -> Scorer {
        let kind = match metric {
            Metric::Cosine => simd::Metric::InnerProduct,
            Metric::Euclidean => simd::Metric::L2,
        };
        // In any order of summation, each term adds at most half an epsilon.
        let error = (dimension + 8) as f64 * f64::from(f32::EPSILON);
        Scorer { metric, kernel: Distance::new(kind, Some(dimension)), error }
    }

    /// The score in single precision, or the exact one where that would be unreliable.
    #[inline]
    pub(super) fn estimate(&self, a: Point<'_>, b: Point<'_>) -> f64 {
        let raw = self.kernel.call(a.values, b.values);
        let (score, is_reliable) = match self.metric {
            Metric::Cosine => {
                let score = 1.0 + raw * (a.inverse_norm * b.inverse_norm);
                (score, score >= COSINE_ESTIMATE_MIN)
            }
            Metric::Euclidean => (raw, EUCLIDEAN_ESTIMATES.contains(&raw)),
        };
        if is_reliable { f64::from(score) } else { self.exact(a.values, b.values) }
    }

    /// The exact score is at least this.
    pub(super) fn lower_bound(&self, estimate: f64) -> f64 {
        match self.metric {
            Metric::Cosine => estimate - self.error,
            Metric::Euclidean => estimate * (1.0 - self.error),
        }
    }

    /// The score in double precision, in which no sum of products of 32-bit floats overflows.
    #[inline(never)]
    pub(super) fn exact(&self, a: &[f32], b: &[f32]) -> f64 {
        match self.metric {
            Metric::Cosine => {
                let norms = (squared_norm(a) * squared_norm(b)).sqrt();
                (1.0 - sum(a, b, |x, y| x * y) / norms).clamp(0.0, 2.0)
            }
            Metric::Euclidean => sum(a, b, |x, y| (x - y) * (x - y)),
        }
    }

    /// The distance that a score stands for.
    pub(super) fn distance(&self, score: f64) -> f64 {
        match self.metric {
            Metric::Cosine => score,
            Metric::Euclidean => score.sqrt(),
        }
    }
}

/// Sums in eight independent lanes, which the compiler vectorises.
fn sum(a: &[f32], b: &[f32], term: impl Fn(f64, f64) -> f64) -> f64 {
    let mut lanes = [0.0; 8];
    let mut add = |a: &[f32], b: &[f32]| {
        for ((lane, x), y) in lanes.iter_mut().zip(a).zip(b) {
            *lane += term(f64::from(*x), f64::from(*y));
        }
    };
    let ((a, a_rest), (b, b_rest)) = (a.as_chunks::<8>(), b.as_chunks::<8>());
    a.iter().zip(b).for_each(|(a, b)| add(a, b));
    add(a_rest, b_rest);
    lanes.iter().sum()
}
