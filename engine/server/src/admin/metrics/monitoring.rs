//! The families about monitoring itself: sampled requests, reloads and the admin port's pacing.

use std::time::Duration;

use nilas_cache::telemetry::Telemetry;

use crate::admin::ReloadStatus;
use nilas_service::exposition::Exposition;

/// The families, given the admin thread's CPU time and its delays by lane.
pub(crate) fn monitoring_text(
    telemetry: &Telemetry,
    reload: &ReloadStatus,
    admin_cpu: Duration,
    delayed: impl Iterator<Item = (&'static str, u64)>,
) -> String {
    let mut page = Exposition::default();
    let help = "Sampled requests, by consumer and outcome. Dropped: its queue was full; failed: the write or export failed.";
    let mut records = page.counter("nilas_telemetry_records_total", help);
    for (sink, queues) in telemetry.sinks() {
        for (outcome, count) in queues.outcomes() {
            records.sample(&[("sink", sink), ("outcome", outcome)], count);
        }
    }
    page.counter("nilas_admin_cpu_seconds_total", "CPU time of the admin port's thread.")
        .sample(&[], admin_cpu.as_secs_f64());
    let help = "Admin connections and requests that were delayed by the admin port's CPU budget.";
    let mut throttled = page.counter("nilas_admin_throttled_total", help);
    delayed.for_each(|(lane, count)| throttled.sample(&[("lane", lane)], count));
    let help = "0 while the configuration files are rejected, and the previous ones stay in force.";
    page.gauge("nilas_config_last_reload_successful", help)
        .sample(&[], u8::from(reload.error.is_none()));
    page.into_text()
}
