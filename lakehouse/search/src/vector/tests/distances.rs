//! SIMD distances and the exact search against the scalar model, over the whole range of `f32`.
//! Also the validation of vectors, and the row bitmap.

use std::collections::BTreeSet;

use nilas_base::Rng;
use proptest::collection::{btree_set, vec};
use proptest::prelude::*;

use super::*;
use crate::vector::metric::InvalidVector;
use crate::vector::metric::Scorer;

fn exact_search(table: &Table, query: &[f32], k: usize) -> Vec<Hit> {
    let mut nearest = Nearest::new(table.parameters.metric, query, k).unwrap();
    for (number, file) in table.files.iter().enumerate() {
        nearest.scan(number, &file.vectors, Some(&file.rows));
    }
    nearest.finish()
}

fn scaled(vector: &[f32], factor: f32) -> Vec<f32> {
    vector.iter().map(|it| it * factor).collect()
}

fn magnitude() -> impl Strategy<Value = f32> {
    prop_oneof![Just(1.0), Just(f32::MAX), (-42..=38).prop_map(|it| 10_f64.powi(it) as f32)]
}

proptest! {
    #![proptest_config(cases(400))]

    /// The library has special kernels for the four fixed dimensions.
    #[test]
    fn simd_estimates_are_within_their_error_bound(
        seed: u64,
        dimension in prop_oneof![1..80_usize, proptest::sample::select(&[100, 128, 384, 768, 1537][..])],
        factors in [magnitude(), magnitude()],
    ) {
        let mut rng = Rng::from_seed(seed);
        let [a, b] = factors.map(|factor| scaled(&uniform(&mut rng, dimension), factor));
        for metric in METRICS {
            prop_assume!(metric.check(&a, dimension).and(metric.check(&b, dimension)).is_ok());
            let table = Table::of(metric, &[a.clone(), b.clone()]);
            let [x, y] = [0, 1].map(|file| table.files[file].vectors.point(0));
            let scorer = Scorer::new(metric, dimension);
            let (estimate, exact) = (scorer.estimate(x, y), scorer.exact(&a, &b));
            prop_assert!(is_close(metric, scorer.distance(exact), scalar_distance(metric, &a, &b)));
            prop_assert!(scorer.lower_bound(estimate) <= exact && scorer.lower_bound(exact) <= estimate);
            prop_assert_eq!((scorer.estimate(x, x), scorer.exact(&a, &a)), (0.0, 0.0));
        }
    }

    #[test]
    fn the_exact_search_returns_the_nearest_rows(
        seed: u64,
        dimension in 1..20_usize,
        factors in vec(magnitude(), 1..60),
        k in 0..20_usize,
    ) {
        let mut rng = Rng::from_seed(seed);
        let values: Vec<_> = factors.iter().map(|it| scaled(&uniform(&mut rng, dimension), *it)).collect();
        let query = scaled(&uniform(&mut rng, dimension), factors[0]);
        for metric in METRICS.into_iter().filter(|it| it.check(&query, dimension).is_ok()) {
            let table = Table::of(metric, &values).filtered(|_| rng.chance(3, 4));
            let hits = exact_search(&table, &query, k);
            prop_assert_eq!(table.check(&query, k, &hits), hits.len());
        }
    }

    #[test]
    fn a_row_set_behaves_like_a_set(a in btree_set(0..300_u32, 0..90), b in btree_set(0..200_u32, 0..90), rows in 0..200_u32) {
        let bitmap = |rows: &BTreeSet<u32>| {
            let mut set = RowSet::none(70);
            assert!(rows.iter().all(|row| set.insert(*row) && !set.insert(*row)));
            set
        };
        let (mut both, mut only) = (bitmap(&a), bitmap(&a));
        both.intersect(&bitmap(&b));
        only.subtract(&bitmap(&b));
        prop_assert!(both.iter().eq(&a & &b) && only.iter().eq(&a - &b));
        prop_assert_eq!(both.count() + only.count(), a.len());
        prop_assert!((0..400).all(|row| only.remove(row) == (a.contains(&row) && !b.contains(&row))));
        prop_assert_eq!(only.count(), 0);
        prop_assert!(RowSet::all(rows as usize).iter().eq(0..rows));
    }
}

#[test]
fn rows_that_single_precision_cannot_tell_apart_are_ordered_exactly() {
    let mut rng = Rng::from_seed(1);
    let (query, base) = (uniform(&mut rng, 384), uniform(&mut rng, 384));
    let nudged = |at: usize| {
        let mut vector = base.clone();
        vector[at] = vector[at].next_up();
        vector
    };
    for metric in METRICS {
        let table = Table::of(metric, &(0..384).map(nudged).collect::<Vec<_>>());
        assert_eq!(table.check(&query, 5, &exact_search(&table, &query, 5)), 5);
    }
}

#[test]
fn an_invalid_vector_is_refused_as_a_query_and_skipped_as_a_row() {
    let invalid = [
        (vec![], InvalidVector::Dimension { actual: 0, expected: 2 }),
        (vec![1.0; 3], InvalidVector::Dimension { actual: 3, expected: 2 }),
        (vec![1.0, f32::NAN], InvalidVector::NotANumber(1)),
        (vec![f32::NEG_INFINITY, 1.0], InvalidVector::Infinite(0)),
        (vec![0.0, -0.0], InvalidVector::Zero),
    ];
    let mut values: Vec<_> = invalid.iter().map(|it| it.0.clone()).collect();
    values.push(vec![3.0, 4.0]);
    for (metric, valid) in [(Metric::Cosine, 1), (Metric::Euclidean, 2)] {
        let table = Table::of(metric, &values);
        let Built { index, skipped_rows, .. } = table.build(None);
        assert_eq!((index.rows(), skipped_rows), (valid, 6 - valid as u64));
        let hits = table.search(&index, &[3.0, 4.0], usize::MAX, usize::MAX).hits;
        assert_eq!((hits.len(), &hits), (valid, &exact_search(&table, &[3.0, 4.0], 10)));
        assert_eq!(hits[0], Hit { segment: 2, row: 1, distance: 0.0 });
        for (query, reason) in &invalid[..6 - valid] {
            let found = index.search(&Search { query, k: 1, list: 1, segments: &[] });
            assert_eq!(found.unwrap_err(), *reason);
        }
        let mut other = Nearest::new(metric, &[1.0; 3], 1).unwrap();
        assert_eq!(other.scan(0, &table.files[2].vectors, None), 0);
        assert_eq!(Nearest::new(metric, &[], 1).unwrap_err(), InvalidVector::Length(0));
    }
}
