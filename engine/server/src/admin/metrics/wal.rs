//! The Prometheus families of WAL streams, one series for each stream.
//! The time of a flush is `nilas_write_back_sync_seconds`, since the streams use that store.

use nilas_wal::{Report, State, Status};

use nilas_service::exposition::Exposition;

/// The families of a node with streams.
pub(crate) fn wal_text(streams: &[Report]) -> String {
    let mut page = Exposition::default();
    let mut gauge = |name, help, value: fn(&Status) -> u64| {
        let mut family = page.gauge(name, help);
        for Report { status, .. } in streams {
            family.sample(&[("stream", &status.name)], value(status));
        }
    };
    let help = "1 while this node receives and acknowledges the stream's WAL, else 0.";
    gauge("nilas_wal_streaming", help, |it| (it.state == State::Streaming).into());
    let help = "1 while the stream is stopped until an operator acts, else 0.";
    gauge("nilas_wal_stopped", help, |it| (it.state == State::Stopped).into());
    let help = "WAL that Postgres had when it was last heard from, and that is not durable here.";
    gauge("nilas_wal_lag_bytes", help, |it| it.lag_bytes);
    let help = "WAL that is durable here and has not reached the bucket.";
    gauge("nilas_wal_unarchived_bytes", help, |it| it.unarchived_bytes);
    let help = "1 from a failed upload of the stream's WAL until one succeeds, else 0.";
    gauge("nilas_wal_upload_failing", help, |it| it.upload_error.is_some().into());
    gauge("nilas_wal_log_bytes", "Size of the stream's log.", |it| it.log_bytes);
    let help = "Size at which the log is full, so that commits wait for an upload.";
    gauge("nilas_wal_log_max_bytes", help, |it| it.log_bytes_max);
    let help = "1 while the stream receives from a standby and its connection string does not ask for that, else 0.";
    let mut family = page.gauge("nilas_wal_following_standby", help);
    for Report { status, warning, .. } in streams {
        family.sample(&[("stream", &status.name)], u8::from(warning.is_some()));
    }
    page.into_text()
}
