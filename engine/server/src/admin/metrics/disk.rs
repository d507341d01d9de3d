//! The families of the cache device and of the journal of mappings on it, which a node without a device
//! does not have. Nothing is counted here; see `shard` for the cells.

use nilas_cache::metrics::{DiskCount, JournalCount, Metrics, Resource};

use nilas_service::exposition::Exposition;

/// Writes them, where there is a device.
pub(super) fn write(metrics: &Metrics, page: &mut Exposition) {
    if !metrics.has_disk() {
        return;
    }
    let count = |what: DiskCount| metrics.total(|shard| shard.disk[what.index()].get());
    for (what, name, help) in FAMILIES {
        page.counter(name, help).sample(&[], count(what));
    }
    let help = "Cache device faults, by kind.";
    let mut faults = page.counter("nilas_disk_faults_total", help);
    for what in FAULTS {
        faults.sample(&[("kind", what.label())], count(what));
    }
    let device = metrics.cache_device();
    faults.sample(&[("kind", "file_lost")], device.files_lost());
    let help = "1 while nilas_disk_device_failing is 1 for any device, else 0.";
    page.gauge("nilas_disk_failing", help).sample(&[], u8::from(device.is_failing()));
    if !metrics.devices().is_empty() {
        write_devices(metrics, page);
    }
    write_recovery(metrics, page);
    write_journal(metrics, page);
}

fn write_devices(metrics: &Metrics, page: &mut Exposition) {
    let help = "1 from a device's first fault until it has worked for a minute without another, and \
                while it is missing or its copy of a mirrored journal has failed; else 0.";
    let mut failing = page.gauge("nilas_disk_device_failing", help);
    for device in metrics.devices() {
        failing.sample(&[("device", &device.path)], u8::from(device.is_failing()));
    }
}

fn write_recovery(metrics: &Metrics, page: &mut Exposition) {
    let count = |what: DiskCount| metrics.total(|shard| shard.disk[what.index()].get());
    let help = "1 once recovery of the cache device has finished, else 0.";
    page.gauge("nilas_disk_recovered", help).sample(&[], u8::from(!metrics.is_recovering()));
    let help = "Duration of recovery on the slowest shard; 0 until it ends.";
    let micros = |shard: &nilas_cache::metrics::ShardCells| {
        shard.disk[DiskCount::RecoveryMicros.index()].get()
    };
    let slowest = metrics.shards().iter().map(|shard| micros(shard)).max().unwrap_or(0);
    let is_known = u64::from(!metrics.is_recovering());
    page.gauge("nilas_disk_recovery_seconds", help).sample(&[], (slowest * is_known) as f64 / 1e6);
    let help = "Segments examined during recovery.";
    let mut segments = page.gauge("nilas_disk_recovery_segments", help);
    for (kind, what) in [
        ("all", DiskCount::RecoverySegments),
        ("unsealed", DiskCount::RecoveryUnsealed),
        ("damaged", DiskCount::RecoveryDamaged),
    ] {
        segments.sample(&[("kind", kind)], count(what));
    }
    let help = "Records found during recovery.";
    page.gauge("nilas_disk_recovery_records", help).sample(&[], count(DiskCount::RecoveryRecords));
}

fn write_journal(metrics: &Metrics, page: &mut Exposition) {
    let count = |what: JournalCount| metrics.total(|shard| shard.journal[what.index()].get());
    let help = "Bytes of the cache device used by the mapping journals.";
    let bytes = metrics.total(|shard| shard.used[Resource::DiskMappingBytes.index()].get());
    page.gauge("nilas_journal_used_bytes", help).sample(&[], bytes);
    for (what, name, help) in JOURNAL_FAMILIES {
        page.counter(name, help).sample(&[], count(what));
    }
    let help = "Mapping journals that cannot be written; their mappings are not persisted until a restart.";
    page.gauge("nilas_journal_failed", help).sample(&[], count(JournalCount::Failed));
    let help = "Mapping journals discarded as damaged at start-up.";
    page.gauge("nilas_journal_damaged", help).sample(&[], count(JournalCount::Damaged));
    let help = "Journal entries replayed at start-up.";
    page.gauge("nilas_journal_replayed_entries", help).sample(&[], count(JournalCount::Replayed));
}

const FAMILIES: [(DiskCount, &str, &str); 9] = [
    (DiskCount::Hits, "nilas_disk_hits_total", "Reads served from the cache device."),
    (DiskCount::ReadBytes, "nilas_disk_read_bytes_total", "Bytes read from the cache device."),
    (
        DiskCount::WrittenBytes,
        "nilas_disk_written_bytes_total",
        "Bytes written to the cache device.",
    ),
    (
        DiskCount::Refused,
        "nilas_disk_refused_total",
        "Extents not written to the cache device for lack of a buffer, a segment or memory.",
    ),
    (DiskCount::Unadmitted, "nilas_disk_unadmitted_total", "Extents rejected by disk.admission."),
    (
        DiskCount::AdmittedBytes,
        "nilas_disk_admitted_bytes_total",
        "Bytes admitted to the cache device.",
    ),
    (
        DiskCount::Evictions,
        "nilas_disk_evictions_total",
        "Records evicted from the cache device to make room.",
    ),
    (DiskCount::Reclaimed, "nilas_disk_segments_reclaimed_total", "Segments reclaimed for reuse."),
    (
        DiskCount::CarriedBytes,
        "nilas_disk_carried_bytes_total",
        "Bytes rewritten from reclaimed segments to keep them cached.",
    ),
];

const FAULTS: [DiskCount; 8] = [
    DiskCount::Damaged,
    DiskCount::DamagedSegments,
    DiskCount::ReadFailures,
    DiskCount::ReadTimeouts,
    DiskCount::WriteFailures,
    DiskCount::JournalTimeouts,
    DiskCount::JournalFailures,
    DiskCount::JournalsFull,
];

const JOURNAL_FAMILIES: [(JournalCount, &str, &str); 5] = [
    (JournalCount::Entries, "nilas_journal_entries_total", "Entries appended to the journals."),
    (
        JournalCount::Dropped,
        "nilas_journal_dropped_entries_total",
        "Entries dropped because a journal's queue was full.",
    ),
    (JournalCount::Batches, "nilas_journal_batches_total", "Batches of entries written."),
    (JournalCount::Syncs, "nilas_journal_syncs_total", "Syncs of the journals."),
    (
        JournalCount::Checkpoints,
        "nilas_journal_checkpoints_total",
        "Journal checkpoints completed.",
    ),
];
