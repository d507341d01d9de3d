//! Quantised columns beside the same columns as floats: bounds, scans, recall on awkward data, and
//! the reads of their files.

use std::io;
use std::sync::Mutex;

use nilas_base::Rng;
use proptest::prelude::*;

use super::*;
use crate::vector::code::Encoder;

const BATCH_ROWS: usize = 50;

/// The floats of all data files, and the number of reads.
#[derive(Default)]
struct Disk {
    bytes: Vec<u8>,
    reads: usize,
}

pub(super) struct QuantizedTable<'a> {
    table: &'a Table,
    columns: Vec<Column>,
    disk: Arc<Mutex<Disk>>,
}

impl<'a> QuantizedTable<'a> {
    /// `quantizes` decides for each file.
    pub(super) fn new(table: &'a Table, mut quantizes: impl FnMut() -> bool) -> Self {
        let disk = Arc::default();
        let column = |file: &DataFile| match quantizes() {
            true => Column::Quantized(Box::new(quantize(table, file, &disk))),
            false => Column::Floats(Arc::clone(&file.vectors)),
        };
        QuantizedTable { table, columns: table.files.iter().map(column).collect(), disk }
    }

    fn parts(&self) -> Vec<Part<'_>> {
        let files = self.columns.iter().zip(&self.table.files);
        files.map(|(column, file)| column.part(&file.path, Some(&file.rows))).collect()
    }

    pub(super) fn search(
        &self,
        index: &Index,
        query: &[f32],
        k: usize,
        list: usize,
    ) -> Result<Found, SearchError> {
        index.search_parts(query, k, list, &self.parts())
    }

    fn scan(&self, query: &[f32], k: usize) -> io::Result<Vec<Hit>> {
        let mut nearest = Nearest::new(self.table.parameters.metric, query, k).unwrap();
        for (segment, part) in self.parts().iter().enumerate() {
            nearest.scan_part(segment, part)?;
        }
        Ok(nearest.finish())
    }

    fn take_reads(&self) -> usize {
        std::mem::take(&mut self.disk.lock().unwrap().reads)
    }
}

fn quantize(table: &Table, file: &DataFile, disk: &Arc<Mutex<Disk>>) -> Quantized {
    let (shared, start) = (Arc::clone(disk), disk.lock().unwrap().bytes.len());
    let read_at = move |buffer: &mut [u8], offset: u64| {
        let mut disk = shared.lock().unwrap();
        disk.reads += 1;
        let mut rest = disk.bytes.get(start + offset as usize..).unwrap_or_default();
        io::Read::read_exact(&mut rest, buffer)
    };
    let (metric, dimension) = (table.parameters.metric, table.dimension);
    let mut quantized = Quantized::with_capacity(metric, dimension, file.values.len(), read_at);
    for rows in file.values.chunks(BATCH_ROWS) {
        let mut batch = Vectors::with_capacity(dimension, rows.len());
        rows.iter().for_each(|row| batch.push(Some(row)));
        quantized.append(&batch, &mut disk.lock().unwrap().bytes).unwrap();
    }
    quantized
}

/// Gives a component from the row's number, the component's number, and an ordinary value.
type Distortion = fn(usize, usize, f32) -> f32;

const DISTORTIONS: [(&str, Distortion); 12] = [
    ("outlying rows", |row, _, x| if row % 25 == 0 { x * 1e9 } else { x }),
    ("outlying components", |row, at, x| if (row * 7 + at) % 101 == 0 { x * 1e3 } else { x }),
    ("an offset", |_, at, x| x + 1e4 * at as f32),
    ("two offsets", |row, _, x| x + if row % 2 == 0 { 1e4 } else { -1e4 }),
    ("one large dimension", |_, at, x| if at == 0 { x * 1e4 } else { x }),
    ("a large category", |row, at, x| if at == 0 { (row % 3) as f32 * 300.0 } else { x }),
    ("many scales", |_, at, x| x * 2_f32.powi(at as i32 % 24)),
    ("constant dimensions", |_, at, x| if at % 2 == 0 { 5.0 } else { x }),
    ("near duplicates", |row, at, x| ((row % 4 + 1) * at % 7) as f32 + x * 1e-3),
    ("bits", |_, _, x| f32::from(x > 0.0)),
    ("huge values", |_, _, x| x * 1.7e38),
    ("subnormal values", |_, _, x| x * 1e-41),
];

fn distorted(mut rows: Vec<Vec<f32>>, distort: Distortion) -> Vec<Vec<f32>> {
    for (row, vector) in rows.iter_mut().enumerate() {
        vector.iter_mut().enumerate().for_each(|(at, x)| *x = distort(row, at, *x));
    }
    rows
}

/// Encodes around the first of `rows`, and compares each pair.
fn assert_bounds(metric: Metric, rows: &[Vec<f32>]) {
    let rows = rows.iter().map(Vec::as_slice).filter(|it| metric.check(it, it.len()).is_ok());
    let Some(encoder) = Encoder::new(metric, rows.clone().next().as_slice()) else { return };
    for (query, row) in rows.clone().flat_map(|query| rows.clone().map(move |row| (query, row))) {
        let mut code = vec![0; row.len()];
        let scale = encoder.encode(row, &mut code);
        let estimate = encoder.encode_query(query).estimate(&code, &scale);
        let exact = Nearest::new(metric, query, 1).unwrap().score(row);
        assert!(estimate.score.is_finite() && estimate.score.is_sign_positive(), "{estimate:?}");
        assert!(estimate.lower_bound().to_bits() <= exact.to_bits(), "{estimate:?} of {exact}");
    }
}

proptest! {
    #![proptest_config(cases(300))]

    #[test]
    fn a_lower_bound_never_exceeds_the_exact_score(seed: u64, dimension in prop_oneof![1..4_usize, 1..100_usize]) {
        let mut rng = Rng::from_seed(seed);
        let mut any_float = |_| f32::from_bits(rng.below(1 << 32) as u32);
        let any: Vec<Vec<f32>> = (0..5).map(|_| (0..dimension).map(&mut any_float).collect()).collect();
        let rows: Vec<_> = (0..5).map(|_| uniform(&mut rng, dimension)).collect();
        for metric in METRICS {
            assert_bounds(metric, &any);
            DISTORTIONS.iter().for_each(|it| assert_bounds(metric, &distorted(rows.clone(), it.1)));
        }
    }

    #[test]
    fn a_scan_of_codes_equals_a_scan_of_floats(
        seed: u64, dimension in 1..70_usize, count in 1..200_usize, k in 0..15_usize, kind in 0..DISTORTIONS.len(),
    ) {
        let mut rng = Rng::from_seed(seed);
        let mut rows = vec![vec![]; rng.below(3) as usize * BATCH_ROWS];
        rows.extend([0.0, f32::NAN].map(|it| vec![it; dimension]));
        rows.extend(distorted((0..count).map(|_| uniform(&mut rng, dimension)).collect(), DISTORTIONS[kind].1));
        let query = &rows[rows.len() - 1];
        for metric in METRICS.into_iter().filter(|it| it.check(query, dimension).is_ok()) {
            let table = Table::of(metric, &rows).filtered(|_| rng.chance(3, 4));
            let [codes, floats] = [true, false].map(|it| QuantizedTable::new(&table, || it).scan(query, k).unwrap());
            prop_assert_eq!(codes, floats);
        }
    }
}

#[test]
fn sums_of_the_largest_dimension_do_not_overflow() {
    let rows = [0.0, f32::MAX, f32::MIN, 1.0].map(|it| vec![it; DIMENSION_MAX]);
    METRICS.into_iter().for_each(|metric| assert_bounds(metric, &rows));
}

#[test]
fn codes_keep_the_recall_of_floats_on_awkward_data() {
    for ((name, distort), metric) in
        DISTORTIONS.into_iter().flat_map(|it| METRICS.map(|metric| (it, metric)))
    {
        let mut table = Table::of(metric, &distorted(clustered(1, 1500, 1.0), distort));
        // A sparse graph and a short list, so that a search that goes astray misses rows.
        (table.parameters.degree, table.parameters.build_list) = (12, 24);
        let (index, quantized) = (table.build(None).index, QuantizedTable::new(&table, || true));
        let (mut floats, mut codes) = (0, 0);
        for query in distorted(clustered(2, 40, 1.0), distort) {
            floats += table.check(&query, 10, &table.search(&index, &query, 10, 30).hits);
            codes +=
                table.check(&query, 10, &quantized.search(&index, &query, 10, 30).unwrap().hits);
        }
        assert!(100 * codes >= 99 * floats, "{name}, {metric}: {codes} and {floats} of 400");
    }
}

#[test]
fn few_floats_are_read_despite_an_offset_and_outliers() {
    let distort: Distortion = |row, _, x| if row % 50 == 49 { x * 1e9 } else { x + 1e3 };
    let queries = distorted(clustered(2, 20, 1.0), distort);
    for metric in METRICS {
        let table = Table::of(metric, &distorted(clustered(1, 1000, 1.0), distort));
        let (index, quantized) = (table.build(None).index, QuantizedTable::new(&table, || true));
        queries.iter().for_each(|it| drop(quantized.search(&index, it, 10, 100).unwrap()));
        assert!((10..15).contains(&(quantized.take_reads() / queries.len())));
        queries.iter().for_each(|it| drop(quantized.scan(it, 10).unwrap()));
        assert!((10..40).contains(&(quantized.take_reads() / queries.len())));
    }
}

#[test]
fn a_scan_covers_a_long_file() {
    let (mut table, rows) = (Table::new(Metric::Euclidean, 24), clustered(1, 20_000, 1.0));
    table.append("long", &rows);
    let quantized = QuantizedTable::new(&table, || true);
    for (row, k) in [(0, 10), (19_999, 10), (9000, 20_000)] {
        assert_eq!(table.check(&rows[row], k, &quantized.scan(&rows[row], k).unwrap()), k);
    }
}

#[test]
fn floats_are_restored_exactly_and_a_damaged_file_is_an_error() {
    let mut rows = clustered(1, 300, 1.0);
    rows[5].clear();
    let table = Table::of(Metric::Cosine, &rows);
    let (index, quantized) = (table.build(None).index, QuantizedTable::new(&table, || true));
    let restored = quantized.columns[0].floats().unwrap();
    assert!((0..=100).all(|row| restored.get(row) == table.files[0].vectors.get(row)));

    let damages: [fn(&mut Vec<u8>); 2] = [|bytes| bytes[0] ^= 1, Vec::clear];
    for damage in damages {
        damage(&mut quantized.disk.lock().unwrap().bytes);
        assert!(matches!(quantized.search(&index, &rows[0], 1, 100), Err(SearchError::Read(_))));
        assert!(quantized.scan(&rows[0], 1).is_err() && quantized.columns[0].floats().is_err());
    }
}
