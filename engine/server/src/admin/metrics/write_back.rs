//! The Prometheus families of write-back. They describe this node: its requests, its store and the partitions
//! that it owns. The numbers of unavailable partitions and of named logs cover the whole cluster.

use nilas_durable::SYNC_BOUNDS_US;
use nilas_write_back::Metrics;

use nilas_service::exposition::Exposition;

/// The families of a node with `[write_back]`.
pub(crate) fn write_back_text(metrics: &Metrics) -> String {
    let mut page = Exposition::default();
    write_requests(&mut page, metrics);
    write_work(&mut page, metrics);
    write_backlog(&mut page, metrics);
    write_store(&mut page, metrics);
    page.into_text()
}

/// The family of the logs of WAL streams and block devices.
pub(crate) fn named_logs_text(counts: &[(&str, u64)]) -> String {
    let mut page = Exposition::default();
    let help = "Logs of WAL streams and block devices in the cluster, by the state in which this node sees them.";
    let mut logs = page.gauge("nilas_write_back_named_logs", help);
    for &(state, count) in counts {
        logs.sample(&[("state", state)], count);
    }
    page.into_text()
}

fn write_requests(page: &mut Exposition, metrics: &Metrics) {
    let help =
        "PUTs under a policy, by path. Inline: stored in the log; staged: stored as fragments.";
    let mut puts = page.counter("nilas_write_back_puts_total", help);
    puts.sample(&[("path", "inline")], metrics.puts_inline);
    puts.sample(&[("path", "staged")], metrics.puts_staged);
    puts.sample(&[("path", "relayed")], metrics.puts_relayed);
    puts.sample(&[("path", "failed")], metrics.puts_failed);
    let help = "Parts of multipart uploads under a policy, by path.";
    let mut parts = page.counter("nilas_write_back_parts_total", help);
    parts.sample(&[("path", "staged")], metrics.parts_staged);
    parts.sample(&[("path", "relayed")], metrics.parts_relayed);
    let help = "Multipart uploads that were completed without waiting for the origin.";
    page.counter("nilas_write_back_completions_total", help).sample(&[], metrics.completions);
}

fn write_work(page: &mut Exposition, metrics: &Metrics) {
    let mut counter = |name, help, value: u64| page.counter(name, help).sample(&[], value);
    let help = "Versions that reached the origin.";
    counter("nilas_write_back_uploads_total", help, metrics.uploads);
    let help = "Uploads to the origin that failed and are retried.";
    counter("nilas_write_back_upload_retries_total", help, metrics.upload_retries);
    let help = "Partition logs that this node took over, also after its own restart.";
    counter("nilas_write_back_takeovers_total", help, metrics.takeovers);
    let help = "Missing or corrupt fragments that this node has rebuilt.";
    counter("nilas_write_back_repairs_total", help, metrics.repairs);
    let help = "Bytes of fragments that the scrubber has verified.";
    counter("nilas_write_back_scrubbed_bytes_total", help, metrics.scrubbed_bytes);
    let help = "Reads of chunks in the store that failed, or failed their checksum.";
    counter("nilas_write_back_corrupt_chunks_total", help, metrics.corrupt_chunks);
}

fn write_backlog(page: &mut Exposition, metrics: &Metrics) {
    let backlog = &metrics.backlog;
    let help = "Keys of this node's partitions whose newest version has not reached the origin.";
    page.gauge("nilas_write_back_dirty_keys", help).sample(&[], backlog.dirty_keys);
    let help = "Size of the dirty data of this node's partitions, before coding.";
    page.gauge("nilas_write_back_dirty_bytes", help).sample(&[], backlog.dirty_bytes);
    let help = "Age of the oldest dirty key of this node's partitions, or 0.";
    page.gauge("nilas_write_back_dirty_age_seconds", help)
        .sample(&[], backlog.oldest_age_ms as f64 / 1000.0);
    let help = "Dirty keys that the origin rejects.";
    page.gauge("nilas_write_back_stuck_keys", help).sample(&[], backlog.stuck_keys);
    let help = "Requests to the origin with an unknown outcome, until cache.ambiguous_write_hold has passed.";
    page.gauge("nilas_write_back_unresolved_attempts", help).sample(&[], backlog.unresolved);
    let help = "Partitions of the cluster whose owner or quorum this node cannot reach.";
    page.gauge("nilas_write_back_unavailable_partitions", help)
        .sample(&[], metrics.unavailable_partitions);
    let help = "1 while the layout object cannot be read at startup, or has disappeared or gone back, else 0.";
    page.gauge("nilas_write_back_halted", help).sample(&[], u8::from(metrics.is_halted));
}

fn write_store(page: &mut Exposition, metrics: &Metrics) {
    page.gauge("nilas_write_back_store_bytes", "Size of the store.")
        .sample(&[], metrics.store_bytes);
    page.gauge("nilas_write_back_store_used_bytes", "Space in use in the store.")
        .sample(&[], metrics.store_used_bytes);
    let help = "Space left for new data; the rest is reserved for logs and takeovers.";
    page.gauge("nilas_write_back_store_room_bytes", help).sample(&[], metrics.store_room_bytes);
    let help = "1 if the store is damaged, has failed a write or sync, or hangs, so that it accepts no writes, else 0.";
    page.gauge("nilas_write_back_store_failed", help)
        .sample(&[], u8::from(metrics.is_store_failed));
    let latency = &metrics.sync_latency;
    page.histogram("nilas_write_back_sync_seconds", "Time to make one batch durable in the store.")
        .buckets_us(&SYNC_BOUNDS_US, &latency.counts, latency.sum_us);
}
