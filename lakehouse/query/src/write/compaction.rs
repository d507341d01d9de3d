//! `OPTIMIZE TABLE` and automatic compaction. Both work in pieces of about one target file size, each its own commit, so
//! that a conflict or a timeout loses little. Each piece is planned on the table as it is by then.
//!
//! `plan` chooses the files, with `tiers` for automatic passes. `heat` puts the most read partitions first and loads
//! their new files into the node's cache. `rewrite` and `sort` move the rows, at the speed that `pace` allows.

mod heat;
mod pace;
mod pass;
mod plan;
mod rewrite;
mod sort;
mod tiers;

use std::sync::Arc;
use std::time::Duration;

use iceberg::spec::{Operation, Snapshot};
use nilas_base::HashSet;
use nilas_iceberg::maintenance::SNAPSHOT_MARK;
use serde::Serialize;

pub(super) use self::pace::Pace;
use self::pass::Mode;
pub(super) use self::pass::Pass;
pub(crate) use self::pass::Unasked;
pub(super) use self::plan::Group;
use self::plan::{Sizes, bytes};
pub(super) use self::rewrite::rewrite;
use super::commit::Work;
use super::{Target, WriteResult, branches, manifests, run};
use crate::error::Result;
use crate::lakehouse::{Table, TableName};
use crate::scan::{Reads, current_files};
use crate::service::Query;

/// An automatic pass starts no piece after this time, so that other tables get their turn.
const PASS_TIME_MAX: Duration = Duration::from_secs(10);

/// The files of a table's current snapshot.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct FileCounts {
    pub data_files: u64,
    pub small_files: u64,
    pub delete_files: u64,
    pub data_bytes: u64,
    pub manifests: u64,
    /// Whether [`compact_due`] has work, even if the table is not idle.
    pub is_due: bool,
    /// Until when it leaves the table alone for the sake of a branch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waits_until_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waits_for_branch: Option<String>,
}

/// What a compaction has rewritten.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Compacted {
    pub commits: u64,
    pub bytes: u64,
    pub rows: u64,
    /// That of its last commit.
    pub snapshot_id: Option<i64>,
    /// Whether its last piece left planned work undone.
    pub is_partial: bool,
    /// Whether it has stopped because the disk would run short.
    pub lacks_room: bool,
}

/// Compacts all small files, applies all delete files and merges the manifests.
pub(crate) async fn optimize(target: &Target<'_>) -> Result<WriteResult> {
    run_to_end(target, &Pass::new(Mode::Everything, Pace::default(), None)).await
}

/// The same for the daily pass.
pub(crate) async fn compact_all(
    query: &Arc<Query>,
    name: &TableName,
    unasked: Unasked,
) -> Result<Compacted> {
    let pass = Pass::new(Mode::Everything, Pace::default(), Some(unasked));
    run_to_end(&Target { query, name, branch: None, digest: [0; 32] }, &pass).await?;
    Ok(pass.total())
}

async fn run_to_end(target: &Target<'_>, pass: &Pass) -> Result<WriteResult> {
    loop {
        let result = run(target, Work::Piece(pass), &Reads::default()).await?;
        if result.replayed {
            return Ok(result);
        }
        if !pass.finish_piece(result.snapshot_id) {
            let Compacted { rows, snapshot_id, .. } = pass.total();
            return Ok(WriteResult { rows, snapshot_id, replayed: false });
        }
    }
}

/// Compacts what is worth it, for a bounded time. In a table that `is_idle`, fewer files are worth it.
/// Fails with `Conflict` if writers kept changing the files.
pub(crate) async fn compact_due(
    query: &Arc<Query>,
    name: &TableName,
    is_idle: bool,
    unasked: Unasked,
) -> Result<Compacted> {
    let target = Target { query, name, branch: None, digest: [0; 32] };
    let pass = Pass::new(Mode::Due { is_idle }, Pace::yielding(query), Some(unasked));
    let deadline = query.elapsed() + PASS_TIME_MAX;
    loop {
        let result = run(&target, Work::Piece(&pass), &Reads::default()).await?;
        if !pass.finish_piece(result.snapshot_id) || query.elapsed() >= deadline {
            return Ok(pass.total());
        }
    }
}

/// Counts a table's files from its manifests.
pub(crate) async fn file_counts(query: &Query, table: &Table) -> Result<FileCounts> {
    let (tasks, list) = (current_files(table, &[]).await?, manifests::current(table).await?);
    let sizes = Sizes::of(query, table)?;
    let deletes: HashSet<_> =
        tasks.iter().flat_map(|task| &task.deletes).map(plan::identity).collect();
    let (waits_until_ms, branch) = branches::current_wait(query, table).unzip();
    Ok(FileCounts {
        data_files: tasks.len() as u64,
        small_files: tasks.iter().filter(|task| sizes.is_small(bytes(task))).count() as u64,
        delete_files: deletes.len() as u64,
        data_bytes: tasks.iter().map(bytes).sum(),
        manifests: list.len() as u64,
        waits_until_ms,
        waits_for_branch: branch.map(str::to_owned),
        is_due: waits_until_ms.is_none()
            && (plan::are_manifests_due(table, &list)
                || !plan::due(table, &tasks, sizes, 0).is_empty()),
    })
}

/// The summary properties of an automatic compaction.
pub(super) fn mark() -> Vec<(String, String)> {
    vec![(SNAPSHOT_MARK.to_owned(), "compaction".to_owned())]
}

/// Whether maintenance has made a snapshot, which then has the rows of its parent.
pub(crate) fn is_automatic(snapshot: &Snapshot) -> bool {
    let summary = snapshot.summary();
    summary.operation == Operation::Replace
        && summary.additional_properties.contains_key(SNAPSHOT_MARK)
}
