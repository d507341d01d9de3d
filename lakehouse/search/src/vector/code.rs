//! Scalar quantisation to one byte per component, with a bound on each distance's error.
//!
//! A vector is normalised if the metric is cosine, and then stored as `centre + step × code`. The
//! centre removes an offset that a file's rows share. Each vector has its own step, so nothing is
//! clipped and an outlier does not affect other rows. The length of the rounding error is stored too.
//! By the triangle inequality, the distance between two codes differs from the true one by at most
//! the sum of their errors.

use std::f64::consts::FRAC_1_SQRT_2;

use diskann_vector::distance::{self as simd, Distance};

use super::metric::{Metric, squared_norm};

/// Rows from which the centre is taken.
const SAMPLE_ROWS_MAX: usize = 256;
/// Adding this to a small double rounds it, and leaves the integer in the lowest bits.
const ROUNDER: f64 = (3_u64 << 51) as f64;
/// Covers the floating-point rounding of an error's length, which is at most 128 steps.
const ERROR_SLACK_STEPS: f64 = 1e-4;
/// Rounding a dot product to single precision changes a distance by less than this share of the two
/// norms: the root of `f32::EPSILON`.
const PRODUCT_SLACK: f64 = 3.5e-4;

/// What is stored beside a code.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Scale {
    step: f32,
    /// Of the code. 127² times the largest dimension fits.
    squared_norm: u32,
    /// At least the length of the rounding error.
    error_steps: f32,
}

/// What a code says about a score.
#[derive(Clone, Copy, Debug)]
pub(super) struct Estimate {
    /// Never negative.
    pub(super) score: f64,
    /// Bounds the error of the score's root.
    error: f64,
}

impl Estimate {
    /// The exact score is at least this. Never negative.
    #[inline]
    pub(super) fn lower_bound(self) -> f64 {
        positive(self.score.sqrt() - self.error).powi(2)
    }
}

/// Encodes the vectors of one file, and the queries that are compared with them.
#[derive(Debug)]
pub(super) struct Encoder {
    metric: Metric,
    centre: Vec<f64>,
}

impl Encoder {
    /// Centres on the median of each component, unless `sample` is empty.
    pub(super) fn new(metric: Metric, sample: &[&[f32]]) -> Option<Encoder> {
        let dimension = sample.first()?.len();
        let sample = sample.iter().step_by(sample.len().div_ceil(SAMPLE_ROWS_MAX));
        let sample: Vec<_> = sample.map(|vector| (vector, factor(metric, vector))).collect();
        let median = |at: usize| {
            let mut values: Vec<f64> =
                sample.iter().map(|(vector, factor)| f64::from(vector[at]) * factor).collect();
            *values.select_nth_unstable_by(sample.len() / 2, f64::total_cmp).1
        };
        Some(Encoder { metric, centre: (0..dimension).map(median).collect() })
    }

    /// Fills `code` for a vector that [`Metric::check`] accepts.
    pub(super) fn encode(&self, vector: &[f32], code: &mut [i8]) -> Scale {
        let factor = factor(self.metric, vector);
        let offsets = vector.iter().zip(&self.centre).map(|(x, at)| f64::from(*x) * factor - at);
        // Non-negative floats order as their bits do.
        let largest = offsets.clone().fold(0, |bits, offset| offset.abs().to_bits().max(bits));
        let step = ((f64::from_bits(largest) / 127.0) as f32).max(f32::MIN_POSITIVE);
        let (inverse_step, mut squared_error) = (f64::from(step).recip(), 0.0);
        for (byte, offset) in code.iter_mut().zip(offsets) {
            let steps = offset * inverse_step;
            *byte = (steps + ROUNDER).to_bits() as i8;
            let error = steps - f64::from(*byte);
            squared_error += error * error;
        }
        let squared_norm: u32 = code.iter().map(|byte| u32::from(byte.unsigned_abs()).pow(2)).sum();
        let slack = ERROR_SLACK_STEPS + PRODUCT_SLACK * f64::from(squared_norm).sqrt();
        Scale { step, squared_norm, error_steps: (squared_error.sqrt() + slack) as f32 }
    }

    pub(super) fn encode_query(&self, query: &[f32]) -> QueryCode {
        let mut code = vec![0; query.len()];
        let scale = self.encode(query, &mut code);
        let (unit, slack) = match self.metric {
            // The cosine distance of unit vectors is half their squared distance. The slack covers
            // the absolute rounding error of the exact score.
            Metric::Cosine => (FRAC_1_SQRT_2, 4.0 * (query.len() + 8) as f64 * f64::EPSILON),
            Metric::Euclidean => (1.0, 0.0),
        };
        let step = unit * f64::from(scale.step);
        QueryCode {
            kernel: Distance::new(simd::Metric::InnerProduct, Some(query.len())),
            code,
            step,
            squared_norm: step * step * f64::from(scale.squared_norm),
            error: step * f64::from(scale.error_steps) + slack.sqrt(),
            unit,
        }
    }
}

/// A query, encoded for one file.
pub(super) struct QueryCode {
    /// A negated dot product, which is summed in integers.
    kernel: Distance<i8, i8>,
    code: Vec<i8>,
    step: f64,
    squared_norm: f64,
    error: f64,
    /// Turns a distance into the root of a score. The fields above include it.
    unit: f64,
}

impl QueryCode {
    #[inline]
    pub(super) fn estimate(&self, code: &[i8], scale: &Scale) -> Estimate {
        let product = f64::from(self.kernel.call(&self.code, code));
        let step = self.unit * f64::from(scale.step);
        let norms = self.squared_norm + step * step * f64::from(scale.squared_norm);
        Estimate {
            score: positive(norms + 2.0 * self.step * step * product),
            error: self.error + step * f64::from(scale.error_steps),
        }
    }
}

/// Unlike `max`, it never gives -0, whose bits would order last.
#[inline]
fn positive(value: f64) -> f64 {
    if value > 0.0 { value } else { 0.0 }
}

/// What the components are multiplied by before they are encoded.
fn factor(metric: Metric, vector: &[f32]) -> f64 {
    match metric {
        Metric::Cosine => squared_norm(vector).sqrt().recip(),
        Metric::Euclidean => 1.0,
    }
}
