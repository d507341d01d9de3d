//! The access log: sampled requests as JSON lines, appended in batches.

use std::path::Path;
use std::time::Duration;

use super::Queues;
use super::worker::Worker;
use crate::telemetry::log_file::LogFile;

const FLUSH_INTERVAL: Duration = Duration::from_millis(100);
const BATCH_RECORDS_MAX: usize = 256;

/// Opens the file and starts its writer.
pub(super) fn start(path: &Path, queues: Queues) -> Result<Worker, String> {
    let mut file = LogFile::open("access_log.file", path).map_err(|error| {
        let cure = "allow this user to append to it, or choose another path";
        format!("access_log.file {} cannot be opened: {error}; {cure}", path.display())
    })?;
    Worker::start("nilas-access", FLUSH_INTERVAL, move || {
        let mut records = queues.drain().peekable();
        while records.peek().is_some() {
            let (mut lines, mut count) = (Vec::new(), 0);
            for record in records.by_ref().take(BATCH_RECORDS_MAX) {
                serde_json::to_writer(&mut lines, &record).expect("strings and numbers are JSON");
                lines.push(b'\n');
                count += 1;
            }
            file.reopen_if_rotated();
            queues.settle(count, file.append(&lines));
        }
    })
}
