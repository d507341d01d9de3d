//! Demotes the files that commits remove. They stay cached for time travel and for readers of older snapshots, until
//! those snapshots are old enough to expire. Then they are the first to be evicted.

use std::time::Duration;

use nilas_iceberg::change::{self, Commit, FileRef};
use nilas_iceberg::state::TableState;
use tokio::task::AbortHandle;

use super::Prefetcher;
use crate::read::blocking;
use crate::registry::TableId;

/// The files that a commit removed, waiting to be demoted.
pub(super) struct Ageing {
    /// The last snapshot that has them; when it expires, they are retired anyway.
    snapshot_id: i64,
    task: AbortHandle,
}

impl Drop for Ageing {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Prefetcher {
    /// Demotes files after a wait, but for those that a rollback has made current again.
    ///
    /// The cache forgets their reads at once. Otherwise it would treat them as hot, like the table's current files, and
    /// evict from both to make room for their replacements.
    async fn demote(self, id: TableId, files: Vec<FileRef>, wait: Duration) {
        for file in &files {
            let location = file.file().path.to_string();
            self.reader.unpin(&location).await;
        }
        tokio::time::sleep(wait).await;
        let Some(state) = self.registry.with(&id, |table| table.state.clone()).flatten() else {
            return;
        };
        let locations: Vec<String> = blocking(move || {
            let current = change::current_among(&state, &files);
            let paths = files.iter().map(|it| it.file().path);
            paths.filter(|path| !current.contains(path)).map(|path| path.to_string()).collect()
        })
        .await;
        for location in locations {
            self.reader.demote(&location).await;
        }
    }

    pub(super) fn age(
        &self,
        id: &TableId,
        ageing: &mut Vec<Ageing>,
        state: &TableState,
        commits: Vec<Commit>,
    ) {
        let metadata = state.metadata();
        for commit in commits.into_iter().filter(|it| it.is_on_main() && !it.removed.is_empty()) {
            let Some(snapshot_id) = commit.parent_id else { continue };
            let age_ms = self.clock.wall().0.saturating_sub(commit.timestamp_ms.max(0) as u64);
            let wait = metadata.snapshot_age_max().saturating_sub(Duration::from_millis(age_ms));
            let task = tokio::spawn(self.clone().demote(id.clone(), commit.removed, wait));
            ageing.push(Ageing { snapshot_id, task: task.abort_handle() });
        }
        let is_due = |it: &Ageing| metadata.snapshot(it.snapshot_id).is_some();
        ageing.retain(|it| !it.task.is_finished() && is_due(it));
    }
}
