//! The families from which each table's balance follows. They are the only ones with a label that names data.

use nilas_cache::metrics::Metrics;
use nilas_service::balance::Reads;
use nilas_service::exposition::Exposition;

type Family = (&'static str, &'static str, fn(&Reads) -> u64);

const FAMILIES: [Family; 3] = [
    ("nilas_table_served_bytes_total", "Bytes that clients took, by table location.", |it| {
        it.served_bytes
    }),
    ("nilas_table_origin_bytes_total", "Bytes fetched from the origin, by table location.", |it| {
        it.origin_bytes
    }),
    (
        "nilas_table_warming_bytes_total",
        "The part of the fetched bytes that warming and prefetch after commits caused.",
        |it| it.warming_bytes,
    ),
];

/// The families; nothing until a table is read.
pub(crate) fn savings_text(metrics: &Metrics) -> String {
    let (mut page, tables) = (Exposition::default(), metrics.table_balances());
    for (name, help, read) in FAMILIES.into_iter().filter(|_| !tables.is_empty()) {
        let mut family = page.counter(name, help);
        for table in &tables {
            family.sample(&[("table", &table.location)], read(&table.total));
        }
    }
    page.into_text()
}
