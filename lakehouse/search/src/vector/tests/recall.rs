//! Recall@10 through the graph with the default parameters, on generated clusters.
//! Builds on one thread are deterministic, and so are these figures.

use super::quantized::QuantizedTable;
use super::*;

const ROWS: usize = 4000;
const QUERIES: usize = 40;

/// Asserts a recall of 0.95 on floats and on codes, and returns the mean numbers of visited nodes and scanned rows.
#[track_caller]
fn assert_recall(table: &Table, index: &Index, queries: &[Vec<f32>]) -> (usize, usize) {
    let (mut correct, mut visited, mut scanned) = (0, 0, 0);
    let (quantized, mut correct_on_codes) = (QuantizedTable::new(table, || true), 0);
    for query in queries {
        let found = quantized.search(index, query, 10, default_list(10)).unwrap();
        correct_on_codes += table.check(query, 10, &found.hits);
        let found = table.search(index, query, 10, default_list(10));
        correct += table.check(query, 10, &found.hits);
        visited += found.visited_nodes as usize;
        scanned += found.scanned_rows as usize;
    }
    let recalls = [correct, correct_on_codes].map(|it| it as f64 / (10 * queries.len()) as f64);
    assert!(recalls.iter().all(|it| *it >= 0.95), "the recalls are {recalls:?}");
    (visited / queries.len(), scanned / queries.len())
}

/// Also asserts that the graph did the work.
#[track_caller]
fn assert_graph_recall(table: &Table, index: &Index, queries: &[Vec<f32>]) {
    let (visited, scanned) = assert_recall(table, index, queries);
    assert!(visited > 0 && scanned <= index.rows() / 100, "{visited} visited, {scanned} scanned");
}

#[test]
fn recall_holds_with_filters_of_any_selectivity() {
    let (queries, mut rng) = (clustered(2, QUERIES, 1.0), Rng::from_seed(3));
    for metric in METRICS {
        let table = Table::of(metric, &clustered(1, ROWS, 1.0));
        let index = table.build(None).index;
        assert_graph_recall(&table, &index, &queries);
        assert_graph_recall(&table.filtered(|_| rng.chance(1, 2)), &index, &queries);
        for per_thousand in [50, 5] {
            let few = table.filtered(|_| rng.chance(per_thousand, 1000));
            assert_eq!(assert_recall(&few, &index, &queries).0, 0, "few rows are scanned");
        }
        // These matches are far from most queries, so the search has to widen.
        assert_graph_recall(&table.filtered(|it| it[0] > 0.5), &index, &queries);
    }
}

#[test]
fn recall_holds_after_extensions() {
    let values = clustered(1, ROWS, 1.0);
    let mut table = Table::of(Metric::Cosine, &values[..ROWS / 2]);
    let mut index = table.build(None).index;
    // Each file brings new clusters, and changes the numbers of the indexed files.
    for (path, part) in ["b", "0"].iter().zip(values[ROWS / 2..].chunks(ROWS / 4)) {
        table.append(path, part);
        let (stored, progress) = (Index::decode(&index.encode()).unwrap(), Progress::default());
        let built = table.build_with(Some(&stored), 1, &progress).unwrap();
        assert!(built.extended);
        assert_eq!([progress.done(), progress.total()], [part.len() as u64; 2]);
        index = built.index;
    }
    assert_graph_recall(&table, &index, &clustered(2, QUERIES, 1.0));
    for vector in values.iter().step_by(7) {
        assert_eq!(table.search(&index, vector, 1, default_list(1)).hits[0].distance, 0.0);
    }
}

#[test]
fn recall_holds_when_a_quarter_of_the_vectors_are_identical() {
    let mut values = clustered(1, ROWS, 1.0);
    let repeated = vec![0.01; 24];
    values.iter_mut().step_by(4).for_each(|it| it.clone_from(&repeated));
    for metric in METRICS {
        let table = Table::of(metric, &values);
        let index = table.build(None).index;
        assert_eq!((index.rows(), index.nodes()), (ROWS, ROWS * 3 / 4 + 1));
        assert_graph_recall(&table, &index, &clustered(2, QUERIES, 1.0));
        let hits = table.search(&index, &repeated, 1001, default_list(1001)).hits;
        assert_eq!(table.check(&repeated, 1001, &hits), 1001);
    }
}

#[test]
fn recall_holds_in_clusters_that_are_far_apart() {
    let table = Table::of(Metric::Euclidean, &clustered(1, 2 * ROWS, 0.02));
    assert_graph_recall(&table, &table.build(None).index, &clustered(2, QUERIES, 0.02));
}

#[test]
fn recall_holds_for_huge_tiny_and_nearly_parallel_vectors() {
    let changes: [fn(f32) -> f32; 3] = [|x| x * 1e38, |x| x * 1e-36, |x| x + 1e4];
    for (change, metric) in changes.into_iter().flat_map(|it| METRICS.map(|metric| (it, metric))) {
        let [values, queries] = [(1, 600), (2, 10)].map(|(seed, count)| {
            let mut values = clustered(seed, count, 1.0);
            values.iter_mut().flatten().for_each(|it| *it = change(*it));
            values
        });
        let table = Table::of(metric, &values);
        assert_graph_recall(&table, &table.build(None).index, &queries);
    }
}

#[test]
fn recall_holds_after_a_build_on_several_threads() {
    let (table, progress) =
        (Table::of(Metric::Cosine, &clustered(1, ROWS, 1.0)), Progress::default());
    let index = table.build_with(None, 4, &progress).unwrap().index;
    assert_eq!([progress.done(), progress.total()], [ROWS as u64; 2]);
    assert_graph_recall(
        &table,
        &Index::decode(&index.encode()).unwrap(),
        &clustered(2, QUERIES, 1.0),
    );
}
