//! Searches and builds with an index of another snapshot, and the control of builds.
//! Whatever the graph is like, a result has `k` distinct, live, matching rows with exact distances.

use nilas_base::Rng;
use proptest::prelude::*;

use super::quantized::QuantizedTable;
use super::*;

/// A few distinct vectors, so that there are duplicates, ties, zero vectors and nulls.
fn coarse(rng: &mut Rng, count: u64) -> Vec<Vec<f32>> {
    let vector = |rng: &mut Rng| match rng.below(20) {
        0 => vec![],
        _ => (0..3).map(|_| rng.below(5) as f32 - 2.0).collect(),
    };
    (0..rng.below(count)).map(|_| vector(rng)).collect()
}

proptest! {
    #![proptest_config(cases(150))]

    /// A degree of 2 or 3 leaves many nodes unreachable.
    #[test]
    fn any_index_gives_k_rows_of_the_searched_snapshot(seed: u64, degree in 2..8_u32, is_cosine: bool) {
        let mut rng = Rng::from_seed(seed);
        let mut table = Table::new(METRICS[usize::from(!is_cosine)], 3);
        (table.parameters.degree, table.parameters.build_list) = (degree, 6);
        (0..6).for_each(|file| table.append(&format!("{file}"), &coarse(&mut rng, 60)));
        let mut index = table.filtered(|_| rng.chance(19, 20)).build(None).index;
        for step in 0..12 {
            match rng.below(5) {
                0 => table = table.filtered(|_| rng.chance(9, 10)),
                1 if !table.files.is_empty() => drop(table.files.pop()),
                2 => index = Index::decode(&table.build(Some(&index)).index.encode()).unwrap(),
                3 if step % 2 == 0 => table.files.extend(table.files.first().cloned()),
                _ => table.append(&format!("{}-{step}", rng.below(9)), &coarse(&mut rng, 60)),
            }
            rng.shuffle(&mut table.files);
            let (query, k, list) = (uniform(&mut rng, 3), rng.below(12) as usize, rng.below(12) as usize);
            let share = 1 + rng.below(4);
            let filtered = table.filtered(|_| rng.chance(share, 4));
            filtered.check(&query, k, &filtered.search(&index, &query, k, list).hits);
            let mixed = QuantizedTable::new(&filtered, || rng.chance(2, 3));
            filtered.check(&query, k, &mixed.search(&index, &query, k, list).unwrap().hits);
        }
    }
}

#[test]
fn unreachable_and_new_rows_find_themselves() {
    let values = clustered(1, 700, 1.0);
    let mut table = Table::of(Metric::Euclidean, &values[..600]);
    table.parameters.degree = 2;
    let index = table.build(None).index;
    assert!(index.unreachable_rows() > 0);
    table.append("new", &values[600..]);
    for (row, vector) in (0..).zip(&values[600..]) {
        let found = table.search(&index, vector, 1, 5);
        assert_eq!(found.hits, [Hit { segment: 3, row, distance: 0.0 }]);
        assert_eq!(found.scanned_rows as usize, 100 + index.unreachable_rows());
    }
    // A list that holds all reachable nodes misses nothing.
    let list = 599 - index.unreachable_rows();
    for vector in &values[..600] {
        assert!(table.search(&index, vector, 2, list).hits[0].distance == 0.0);
    }
}

#[test]
fn a_graph_is_extended_only_if_rows_were_only_added() {
    let values = clustered(1, 90, 1.0);
    let table = Table::of(Metric::Cosine, &values);
    let index = table.build(None).index;
    let is_extended = |change: &dyn Fn(&mut Table)| {
        let mut table = table.clone();
        change(&mut table);
        table.build(Some(&index)).extended
    };
    assert!(is_extended(&|_| {}));
    assert!(is_extended(&|it| it.append("copy", &values)));
    assert!(!is_extended(&|it| assert!(it.files[1].rows.remove(5))));
    assert!(!is_extended(&|it| it.files[1].path.push('x')));
    assert!(!is_extended(&|it| it.parameters.metric = Metric::Euclidean));
    assert!(!is_extended(&|it| it.parameters.degree = 8));
}

#[test]
fn a_build_can_be_cancelled_and_refuses_parameters_out_of_range() {
    let (mut table, progress) =
        (Table::of(Metric::Cosine, &clustered(1, 90, 1.0)), Progress::default());
    progress.cancel();
    assert_eq!(table.build_with(None, 2, &progress).unwrap_err(), BuildError::Cancelled);
    assert_eq!(progress.done(), 0);
    table.parameters.alpha = f32::NAN;
    let error = table.build_with(None, 1, &Progress::default()).unwrap_err();
    assert_eq!(error.to_string(), "alpha must be from 1 to 4, not NaN");
}

#[test]
fn a_build_stays_within_its_memory_estimate() {
    let mut rng = Rng::from_seed(1);
    // Uniform vectors of many components fill every adjacency list.
    let values: Vec<_> = (0..3000).map(|_| uniform(&mut rng, 48)).collect();
    let mut table = Table::of(Metric::Euclidean, &values);
    (table.parameters.degree, table.parameters.build_list) = (16, 30);
    let peak = allocation_counter::measure(|| drop(table.build(None).index.encode())).bytes_max;
    let estimate = build_bytes(values.len(), &table.parameters, 1) as u64;
    assert!((estimate / 2..=estimate).contains(&peak), "{peak} bytes, estimated {estimate}");
}
