//! Tests of the vector search against a scalar, exhaustive model.
//! This file has the model and generated tables. Real embeddings are searched in the end-to-end tests.

mod distances;
mod format;
#[path = "../../../../net/fuzz/targets/vamana.rs"]
mod fuzz;
mod quantized;
mod recall;
mod snapshots;

use std::sync::Arc;

use nilas_base::Rng;

use super::*;

const METRICS: [Metric; 2] = [Metric::Cosine, Metric::Euclidean];

fn cases(cases: u32) -> proptest::test_runner::Config {
    proptest::test_runner::Config { cases, failure_persistence: None, ..Default::default() }
}

/// The textbook formulas, one component at a time.
fn scalar_distance(metric: Metric, a: &[f32], b: &[f32]) -> f64 {
    let (mut dot, mut a_squared, mut b_squared, mut difference) = (0.0, 0.0, 0.0, 0.0);
    for (x, y) in a.iter().zip(b).map(|(x, y)| (f64::from(*x), f64::from(*y))) {
        dot += x * y;
        a_squared += x * x;
        b_squared += y * y;
        difference += (x - y) * (x - y);
    }
    match metric {
        Metric::Cosine => 1.0 - dot / f64::sqrt(a_squared) / f64::sqrt(b_squared),
        Metric::Euclidean => f64::sqrt(difference),
    }
}

/// Equal except for rounding in double precision.
fn is_close(metric: Metric, actual: f64, expected: f64) -> bool {
    (actual - expected).abs() <= 1e-13 * if metric == Metric::Cosine { 1.0 } else { expected }
}

/// Components from -1 to 1.
fn uniform(rng: &mut Rng, dimension: usize) -> Vec<f32> {
    (0..dimension).map(|_| rng.below(1 << 24) as f32 / (1 << 23) as f32 - 1.0).collect()
}

/// Vectors of 24 components within `radius` of 40 fixed centres, ordered by centre.
fn clustered(seed: u64, count: usize, radius: f32) -> Vec<Vec<f32>> {
    let mut rng = Rng::from_seed(seed);
    let vector = |at: usize| {
        let centre = uniform(&mut Rng::from_seed(1000 + (at * 40 / count) as u64), 24);
        centre.iter().zip(uniform(&mut rng, 24)).map(|(x, offset)| x + radius * offset).collect()
    };
    (0..count).map(vector).collect()
}

/// A data file, with the rows that the model expects of it.
#[derive(Clone)]
struct DataFile {
    path: String,
    values: Vec<Vec<f32>>,
    vectors: Arc<Vectors>,
    rows: RowSet,
}

#[derive(Clone)]
struct Table {
    parameters: Parameters,
    dimension: usize,
    files: Vec<DataFile>,
}

impl Table {
    fn new(metric: Metric, dimension: usize) -> Table {
        let parameters = Parameters { metric, ..Parameters::default() };
        Table { parameters, dimension, files: Vec::new() }
    }

    /// A table of three files.
    fn of(metric: Metric, values: &[Vec<f32>]) -> Table {
        let mut table = Table::new(metric, values[values.len() - 1].len());
        for (path, part) in ["m", "z", "a"].iter().zip(values.chunks(values.len().div_ceil(3))) {
            table.append(path, part);
        }
        table
    }

    /// An empty vector stands for null.
    fn append(&mut self, path: &str, values: &[Vec<f32>]) {
        let mut vectors = Vectors::with_capacity(self.dimension, values.len());
        values.iter().for_each(|it| vectors.push(Some(it.as_slice()).filter(|it| !it.is_empty())));
        assert!(vectors.bytes() <= Vectors::estimate_bytes(self.dimension, values.len()));
        let (path, values, rows) = (path.into(), values.to_vec(), RowSet::all(values.len()));
        self.files.push(DataFile { path, values, vectors: Arc::new(vectors), rows });
    }

    /// The table with only the rows for which `keep` holds.
    fn filtered(&self, mut keep: impl FnMut(&[f32]) -> bool) -> Table {
        let mut table = self.clone();
        for file in &mut table.files {
            for (row, _) in (0..).zip(&file.values).filter(|it| !keep(it.1)) {
                file.rows.remove(row);
            }
        }
        table
    }

    fn segments(&self) -> Vec<Segment<'_>> {
        let files = self.files.iter();
        files
            .map(|it| Segment { path: &it.path, vectors: &it.vectors, rows: Some(&it.rows) })
            .collect()
    }

    fn build(&self, previous: Option<&Index>) -> Built {
        self.build_with(previous, 1, &Progress::default()).unwrap()
    }

    fn build_with(
        &self,
        previous: Option<&Index>,
        threads: usize,
        progress: &Progress,
    ) -> Result<Built, BuildError> {
        let (parameters, dimension, segments) = (self.parameters, self.dimension, &self.segments());
        let (field_id, snapshot_id) = (2, -7);
        build(&Build {
            parameters,
            field_id,
            snapshot_id,
            dimension,
            segments,
            previous,
            threads,
            progress,
        })
    }

    /// The model: the distances of the `k` nearest rows.
    fn nearest(&self, query: &[f32], k: usize) -> Vec<f64> {
        let metric = self.parameters.metric;
        let rows =
            self.files.iter().flat_map(|it| it.rows.iter().map(|row| &it.values[row as usize]));
        let valid = rows.filter(|it| metric.check(it, self.dimension).is_ok());
        let mut distances: Vec<_> = valid.map(|it| scalar_distance(metric, query, it)).collect();
        distances.sort_by(f64::total_cmp);
        distances.truncate(k);
        distances
    }

    /// Checks all that is promised of any result, and returns how many hits are among the `k` nearest.
    fn check(&self, query: &[f32], k: usize, hits: &[Hit]) -> usize {
        let (metric, expected) = (self.parameters.metric, self.nearest(query, k));
        assert_eq!(hits.len(), expected.len());
        assert!(hits.is_sorted_by_key(|hit| hit.distance), "{hits:?}");
        let mut unseen: Vec<_> = self.files.iter().map(|file| file.rows.clone()).collect();
        for hit in hits {
            assert!(unseen[hit.segment].remove(hit.row), "{hit:?} is excluded or repeated");
            let vector = &self.files[hit.segment].values[hit.row as usize];
            assert_eq!(metric.check(vector, self.dimension), Ok(()));
            let distance = scalar_distance(metric, query, vector);
            assert!(is_close(metric, hit.distance, distance), "{hit:?} is at {distance}");
        }
        let last = expected.last().copied().unwrap_or_default();
        hits.iter().filter(|it| it.distance <= last || is_close(metric, it.distance, last)).count()
    }

    fn search(&self, index: &Index, query: &[f32], k: usize, list: usize) -> Found {
        index.search(&Search { query, k, list, segments: &self.segments() }).unwrap()
    }
}
