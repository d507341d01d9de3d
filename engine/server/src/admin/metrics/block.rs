//! The Prometheus families of block devices.
//! They describe the devices that are open on this node, together.

use nilas_block::{Counters, FLUSH_BOUNDS_US};

use nilas_service::exposition::Exposition;

/// The families of a node with `[block]`.
pub(crate) fn block_text(counters: &Counters) -> String {
    let mut page = Exposition::default();
    let help = "Block devices that are open on this node.";
    page.gauge("nilas_block_open_devices", help).sample(&[], counters.open_devices.get());
    let help = "NBD connections that have opened a device or a snapshot.";
    page.gauge("nilas_block_clients", help).sample(&[], counters.clients.get());
    let help = "Memory of the acknowledged writes that have not reached the bucket.";
    page.gauge("nilas_block_dirty_bytes", help).sample(&[], counters.dirty_bytes.get());
    let help = "What the open devices take in the bucket, with their snapshots and garbage.";
    page.gauge("nilas_block_stored_bytes", help).sample(&[], counters.stored_bytes.get());
    write_counters(&mut page, counters);
    let counts = counters.flush_buckets.each_ref().map(|count| count.get());
    let help = "Time to complete a flush, or the flush of a FUA write.";
    page.histogram("nilas_block_flush_seconds", help).buckets_us(
        &FLUSH_BOUNDS_US,
        &counts,
        counters.flush_micros.get(),
    );
    page.into_text()
}

fn write_counters(page: &mut Exposition, counters: &Counters) {
    let mut counter = |name, help, value: u64| page.counter(name, help).sample(&[], value);
    let help = "Bytes that clients have read.";
    counter("nilas_block_read_bytes_total", help, counters.read_bytes.get());
    let help = "Bytes that clients have written.";
    counter("nilas_block_written_bytes_total", help, counters.written_bytes.get());
    let help = "Writes that had to wait, because block.dirty_bytes or the log was full.";
    counter("nilas_block_write_waits_total", help, counters.write_waits.get());
    let help = "Checkpoints that reached the bucket.";
    counter("nilas_block_checkpoints_total", help, counters.checkpoints.get());
    let help = "Bytes uploaded to the bucket.";
    counter("nilas_block_uploaded_bytes_total", help, counters.uploaded_bytes.get());
    let help = "Packs whose live chunks were moved to new packs.";
    counter("nilas_block_rewritten_packs_total", help, counters.rewritten_packs.get());
    let help = "Objects that were deleted because nothing needs them.";
    counter("nilas_block_deleted_objects_total", help, counters.deleted_objects.get());
    let help = "Origin requests of background work that failed.";
    counter("nilas_block_origin_failures_total", help, counters.origin_failures.get());
    let help = "Reads that failed because a pack is missing or corrupt.";
    counter("nilas_block_damaged_reads_total", help, counters.damaged_reads.get());
}
