//! How branches relate to `main`, and how maintenance keeps a fast-forward possible.
//!
//! Other engines fast-forward only to a descendant of the current snapshot, so a compaction of `main` would block them.
//! Automatic compaction therefore waits while a branch is ahead of `main`, and takes along the branches that are level
//! with it. The wait ends with the next write to `main`, or after some days. A compaction can also come between by
//! a race or by `OPTIMIZE`. It changes no row, so our own fast-forward abandons it.

use std::sync::Arc;

use futures::FutureExt;
use iceberg::spec::{MAIN_BRANCH, Operation, TableMetadata};
use nilas_base::HashSet;

use super::alter::references::check_readable;
use crate::error::Result;
use crate::lakehouse::Table;
use crate::service::Query;

/// From a branch's first unpublished commit. A check may take a weekend, but the branch may also have been forgotten.
const WAIT_MS_MAX: i64 = 3 * 86_400_000;

/// The table on a branch that can be written.
pub(super) async fn open(table: Arc<Table>, branch: Option<&str>) -> Result<Arc<Table>> {
    let table = table.on_existing_branch(branch)?;
    // A change of columns rewrites only files of `main`. The next snapshot would claim that these fit as well.
    if let Some(head) = table.head()
        && table.head_id() != table.metadata.current_snapshot_id()
        && head.schema_id() != Some(table.metadata.current_schema_id())
    {
        check_readable(&table, head).boxed().await?;
    }
    Ok(table)
}

/// `head` and its ancestors, newest first. The last one may have expired.
pub(super) fn ancestor_ids(metadata: &TableMetadata, head: i64) -> impl Iterator<Item = i64> {
    let parent = move |id: &i64| metadata.snapshot_by_id(*id)?.parent_snapshot_id();
    // The parents in damaged metadata can form a cycle.
    std::iter::successors(Some(head), parent).take(metadata.snapshots().len() + 1)
}

/// The number of commits that lead from the rows of `base` to `head`, or none if `base` has changes that `head` lacks.
pub(super) fn commits_ahead(
    metadata: &TableMetadata,
    head: i64,
    base: Option<i64>,
) -> Option<usize> {
    let Some(base) = base else { return Some(ancestor_ids(metadata, head).count()) };
    let mut with_same_rows = HashSet::default();
    for id in ancestor_ids(metadata, base) {
        with_same_rows.insert(id);
        if metadata.snapshot_by_id(id).is_none_or(|it| it.summary().operation != Operation::Replace)
        {
            break;
        }
    }
    ancestor_ids(metadata, head).position(|id| with_same_rows.contains(&id))
}

/// The end of the wait for the branches that have commits on top of the current snapshot of `main`. It may be past.
pub(super) fn wait_end_ms(table: &Table) -> Option<i64> {
    longest_wait(table).map(|(end_ms, _)| end_ms)
}

fn longest_wait(table: &Table) -> Option<(i64, &str)> {
    let (metadata, main) = (&table.metadata, table.metadata.current_snapshot_id()?);
    let waits = others(table).filter_map(|(name, head)| {
        let mut commits = ancestor_ids(metadata, head).filter_map(|id| metadata.snapshot_by_id(id));
        let first = commits.find(|it| it.parent_snapshot_id() == Some(main))?;
        Some((first.timestamp_ms().saturating_add(WAIT_MS_MAX), name))
    });
    waits.max()
}

/// Until when automatic compaction waits, and for which branch, if it still does.
pub(super) fn current_wait<'a>(query: &Query, table: &'a Table) -> Option<(i64, &'a str)> {
    longest_wait(table).filter(|(end_ms, _)| *end_ms > query.service.clock.wall().0.cast_signed())
}

/// The other branches whose head is that of `main`.
pub(super) fn level_with_main(table: &Table) -> Vec<&str> {
    let main = table.metadata.current_snapshot_id();
    others(table).filter(|(_, head)| Some(*head) == main).map(|(name, _)| name).collect()
}

fn others(table: &Table) -> impl Iterator<Item = (&str, i64)> {
    let branches = table.refs.iter().filter(|(name, it)| it.is_branch() && *name != MAIN_BRANCH);
    branches.map(|(name, reference)| (name.as_str(), reference.snapshot_id))
}
