//! Waits for the processes that outlive a server, so that nothing writes to the directory after `nilas up` has exited.
//! They end by themselves when their server does, but not at once: `initdb`, for one, first removes its files.

use std::fs::{self, File, TryLockError};
use std::path::Path;
use std::time::Duration;

use crate::output;

const WAIT_TIME_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The IDs of the processes that any thread of `parent` has started.
pub(super) fn children(parent: u32) -> Vec<u32> {
    let Ok(threads) = fs::read_dir(format!("/proc/{parent}/task")) else { return Vec::new() };
    let mut found = Vec::new();
    for thread in threads.flatten() {
        let listed = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        found.extend(listed.split_whitespace().filter_map(|id| id.parse::<u32>().ok()));
    }
    found
}

/// Waits for `processes`, and for the managed Postgres in `platform_path`.
pub(super) async fn wait(processes: &[u32], platform_path: Option<&Path>) {
    let ended = async {
        while processes.iter().copied().any(is_running) || platform_path.is_some_and(has_postgres) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    if tokio::time::timeout(WAIT_TIME_MAX, ended).await.is_err() {
        output::warn(
            "nilas: a process that the platform started still runs; let it end before you copy or delete the directory",
        );
    }
}

/// A zombie has ended, although a container's init may never reap it.
fn is_running(process: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    status.rsplit_once(") ").is_some_and(|(_, fields)| !fields.starts_with('Z'))
}

/// Every process of Postgres holds this lock. So it also shows those that began during the stop, or whose platform
/// had crashed before.
fn has_postgres(platform_path: &Path) -> bool {
    let Ok(directory) = File::open(platform_path.join("postgres")) else { return false };
    matches!(directory.try_lock_shared(), Err(TryLockError::WouldBlock))
}
