//! The node's side of write-back: starts it on the store, gives the catalog proxies their commit barrier, and
//! keeps a drained or stopping node running while its store is needed. The protocol runs on the shards, in `nilas_write_back`.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use nilas_base::random_bytes;
use nilas_cache::cluster::Cluster;
use nilas_config::Config;
use nilas_tables::catalog::{CommitBarrier, CommitFiles, FileBarrier};
use nilas_write_back::{Afterwards, Commit, LAYOUT_MISSING, Settings, WriteBack};
use tokio::runtime::Handle;

use super::{Node, StartError};
use crate::startup;

/// How often a drained node checks whether its store is still needed.
const NEED_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The time for the handover if the clients have used up `write_back.stop_timeout`.
const HANDOVER_TIME_MIN: Duration = Duration::from_secs(10);
/// What a stop may take beyond its configured limits.
const STOP_MARGIN: Duration = Duration::from_secs(60);

/// Opens the store. `None` without `[write_back]`.
pub(super) fn start(config: &Config, control: &Handle) -> Result<Option<WriteBack>, StartError> {
    let Some(own) = &config.write_back else { return Ok(None) };
    let (file, superblock, place) = startup::write_back::open(config, own)
        .map_err(|finding| StartError::WriteBack(finding.to_string()))?;
    let settings = Settings::new(own.layout_bucket.clone(), own.layout_key.clone());
    let seed = u64::from_le_bytes(random_bytes().map_err(StartError::Randomness)?);
    let write_back = WriteBack::new(settings, file, superblock, config.server.shard_count, seed);
    if let Some(Err(error)) = place.map(|place| place.follow(&write_back, control)) {
        return Err(StartError::WriteBack(format!(
            "cannot record the place of the write-back store {}: {error}; check its disk",
            own.path.display()
        )));
    }
    Ok(Some(write_back))
}

/// A member without `[write_back]` cannot flush, so its barrier fails while its peers use write-back.
pub(super) fn barrier(
    write_back: Option<&WriteBack>,
    cluster: Option<&Cluster>,
) -> Option<CommitBarrier> {
    let (write_back, cluster) = (write_back.cloned(), cluster.cloned());
    if write_back.is_none() && cluster.is_none() {
        return None;
    }
    Some(Arc::new(move |location| {
        let write_back = write_back.clone();
        let is_missing = cluster.as_ref().is_some_and(|it| it.is_write_back_missing());
        Box::pin(async move {
            match write_back {
                Some(it) => it.barrier(location).await.map_err(|error| error.to_string()),
                None if is_missing => Err(LAYOUT_MISSING.to_owned()),
                None => Ok(()),
            }
        })
    }))
}

/// Lets a commit wait for only the files that it names.
pub(super) fn file_barrier(write_back: &WriteBack) -> FileBarrier {
    let write_back = write_back.clone();
    Arc::new(move |files: CommitFiles| {
        let commit = Commit {
            manifest_lists: files.manifest_lists,
            metadata_files: files.metadata_files,
            other_files: files.other_files,
            folders: files.folders,
            is_partial: files.is_partial,
        };
        let write_back = write_back.clone();
        Box::pin(
            async move { write_back.commit_barrier(commit).await.map_err(|it| it.to_string()) },
        )
    })
}

impl Node {
    /// Starts to move everything off the store, and asks systemd for the time that this may take.
    pub(super) fn begin_store_handover(&self) {
        let Some(write_back) = &self.write_back else { return };
        write_back.durable().begin_leaving();
        let drain = *self.live.drain.borrow();
        let limit = self.stop_timeout.max(drain.delay + drain.timeout) + STOP_MARGIN;
        nilas_service::systemd::notify_systemd(&format!(
            "EXTEND_TIMEOUT_USEC={}",
            limit.as_micros()
        ));
    }

    /// Waits a little for nothing to depend on the store, and returns whether that is so.
    pub(super) fn try_store_handover(&self) -> bool {
        let Some(write_back) = &self.write_back else { return true };
        self.begin_store_handover();
        let is_released = self
            .control()
            .block_on(write_back.leave(HANDOVER_TIME_MIN, Afterwards::WaitsAgain))
            .is_empty();
        if !is_released {
            self.control.sleep(NEED_POLL_INTERVAL);
        }
        is_released
    }

    /// Waits until nothing depends on the store, or reports what does. `elapsed` is the time since the signal.
    /// Returns whether the store can be erased.
    pub(super) fn finish_store_handover(&self, elapsed: Duration) -> bool {
        let Some(write_back) = &self.write_back else { return true };
        // A refused store has nothing to hand over, and may be the original after all.
        if write_back.durable().is_copy() {
            return false;
        }
        let least = HANDOVER_TIME_MIN.min(self.stop_timeout);
        let limit = self.stop_timeout.saturating_sub(elapsed).max(least);
        let dependents = self.control().block_on(write_back.leave(limit, Afterwards::Exits));
        if dependents.is_empty() {
            // People and termination hooks rely on this line, so no log level may hide it.
            let _ = writeln!(
                io::stdout(),
                "the write-back store is no longer needed, and can be erased"
            );
        } else {
            tracing::warn!(
                "stopping, although the following still depends on this node's store, or may: {}. \
                 Keep the store and start this node again; if it is erased, it counts as a lost \
                 one. If time was too short, raise write_back.stop_timeout",
                dependents.join("; ")
            );
        }
        dependents.is_empty()
    }
}
