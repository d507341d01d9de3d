//! The families of the watched catalogs' tables on the Prometheus page. Tables are counted by catalog, not
//! told one by one: `/admin/tables` does that.

use std::collections::BTreeMap;
use std::sync::Arc;

use nilas_tables::{RegisteredTable, Tables};

use nilas_service::exposition::Exposition;

/// What is counted of one catalog's tables.
#[derive(Default)]
struct Counts {
    read: u64,
    warm: u64,
    unreadable: u64,
    faults: u64,
    warmed_bytes: u64,
    left_out: u64,
    failed: u64,
    memory_bytes: u64,
}

impl Counts {
    fn add(&mut self, table: &RegisteredTable) {
        self.read += u64::from(table.state.is_some() && table.indexed == table.generation);
        let is_current = table.warmth.generation == table.generation;
        self.warm += u64::from(is_current && table.is_wholly_warm());
        self.unreadable += u64::from(table.trouble.is_some());
        self.faults += table.fault_count();
        self.warmed_bytes += table.warmth.done_bytes;
        self.left_out += table.warmth.left_out;
        self.failed += table.warmth.failed;
        self.memory_bytes += table.memory_bytes;
    }
}

/// A family: its name, what it says, and how it is read off.
type Family = (&'static str, &'static str, fn(&Counts) -> u64);

const FAMILIES: &[Family] = &[
    ("nilas_tables_read", "Tables whose current files are indexed.", |it| it.read),
    ("nilas_tables_warm", "Tables whose planning metadata is fully cached.", |it| it.warm),
    ("nilas_tables_unreadable", "Tables whose metadata could not be read completely.", |it| {
        it.unreadable
    }),
    ("nilas_table_faults", "Missing or invalid metadata files and entries.", |it| it.faults),
    ("nilas_table_warmed_bytes", "Size of the planning metadata that was warmed.", |it| {
        it.warmed_bytes
    }),
    (
        "nilas_table_parts_left_out",
        "Metadata files and footers skipped because the metadata budget is full.",
        |it| it.left_out,
    ),
    ("nilas_table_parts_failed", "Metadata files and footers that could not be fetched.", |it| {
        it.failed
    }),
    ("nilas_table_memory_bytes", "Memory used by parsed manifests.", |it| it.memory_bytes),
];

/// The families, in order; nothing where no table is known.
pub(crate) fn tables_text(tables: &Tables) -> String {
    let mut counts: BTreeMap<Arc<str>, Counts> = BTreeMap::new();
    for (id, table) in tables.shelf().tables().iter() {
        counts.entry(Arc::clone(&id.catalog)).or_default().add(table);
    }
    let mut page = Exposition::default();
    if counts.is_empty() {
        return page.into_text();
    }
    for (name, help, read) in FAMILIES {
        let mut family = page.gauge(name, help);
        for (catalog, counts) in &counts {
            family.sample(&[("catalog", catalog)], read(counts));
        }
    }
    let index = tables.index();
    let (footers, footer_bytes) = tables.footers();
    for (name, help, value) in [
        ("nilas_table_index_files", "Files in the index of watched tables.", index.file_count()),
        ("nilas_table_index_bytes", "Memory used by the file index.", index.memory_bytes()),
        ("nilas_table_footers", "Parsed footers.", footers),
        ("nilas_table_footer_bytes", "Memory used by parsed footers.", footer_bytes),
    ] {
        page.gauge(name, help).sample(&[], value);
    }
    heat_families(&mut page, tables);
    page.into_text()
}

#[rustfmt::skip]
fn heat_families(page: &mut Exposition, tables: &Tables) {
    let (heat, prefetches) = (tables.heat().counts(), tables.jobs().prefetches());
    page.gauge("nilas_heat_keys", "Keys (table, partition, field) in the heat ledger.").sample(&[], heat.usage.keys);
    page.gauge("nilas_heat_memory_bytes", "Memory used by the heat ledger.").sample(&[], heat.usage.memory_bytes);
    for (name, help, value) in [
        ("nilas_heat_samples_total", "Reads processed for the heat ledger.", heat.samples),
        ("nilas_heat_samples_dropped_total", "Reads lost to the heat ledger because a queue was full.", heat.dropped),
        ("nilas_heat_keys_evicted_total", "Keys evicted from the heat ledger by its memory limit.", heat.usage.evicted_keys),
        ("nilas_heat_checkpoints_total", "Checkpoints written.", heat.checkpoints),
        ("nilas_heat_checkpoint_failures_total", "Checkpoints that could not be written or read.", heat.checkpoint_failures),
        ("nilas_prefetches_total", "Prefetches started after commits.", prefetches.begun),
        ("nilas_prefetches_cancelled_total", "Prefetches whose snapshot was superseded.", prefetches.cancelled),
        ("nilas_prefetch_origin_bytes_total", "Bytes that prefetches requested from the origin.", prefetches.origin_bytes),
        ("nilas_prefetch_failed_files_total", "Files that prefetches could not read.", prefetches.failed_files),
        ("nilas_background_yields_total", "Times that background work paused for client traffic.", tables.pressure().yields()),
    ] {
        page.counter(name, help).sample(&[], value);
    }
}

/// The families of scan prefetch, which needs no catalog.
#[rustfmt::skip]
pub(crate) fn scans_text(tables: &Tables) -> String {
    let (mut page, credit) = (Exposition::default(), tables.scans().credit());
    for (name, help, value) in [
        ("nilas_scan_prefetch_bytes_total", "Bytes requested ahead of Parquet scans.", credit.spent_bytes()),
        ("nilas_scan_prefetch_used_bytes_total", "Bytes requested ahead of Parquet scans that clients then read.", credit.refunded_bytes()),
    ] {
        page.counter(name, help).sample(&[], value);
    }
    page.into_text()
}
