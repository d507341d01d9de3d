//! Expires snapshots and deletes unused files, for `VACUUM` and for automatic maintenance.
//!
//! A file is deleted in three steps, and a process may be killed, or overtaken by another, between any two:
//!
//! 1. A commit puts it on a deletion list: `expiry` together with its last snapshot, or `survey` as an orphan. From
//!    then on, the built-in catalog refuses commits that add the file to the table.
//! 2. Whoever finds the list reads all that the table reaches, as the catalog returns it. This covers the commits that
//!    came before the list, and does not depend on what the catalog was asked to do or on what it responded.
//! 3. It deletes the listed files that were not reached, and then the list.
//!
//! `VACUUM` takes all steps at once. `automatic` lets a grace period pass after the first.

mod automatic;
mod draft;
mod expiry;
mod folders;
mod lists;
mod neighbours;
mod purge;
mod reach;
mod survey;
mod sweep;

use std::sync::Arc;

use futures::FutureExt;
use nilas_iceberg::maintenance::{GC_ENABLED, is_on};

pub(crate) use self::automatic::{Upkeep, reclaim};
pub(super) use self::draft::Draft;
use self::expiry::{Expiry, Listed};
use self::folders::Folders;
use self::lists::{Cause, Deleted, Files, List, registered};
pub(crate) use self::purge::purge_table;
use self::reach::Reach;
use self::survey::{Criteria, Survey};
use super::retention::Rules;
use super::{Target, WriteResult, load, reload};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::{Table, TableName};
use crate::service::Query;

/// With this much JSON for its snapshots, a table is close to the built-in catalog's limit for new ones.
const HISTORY_BYTES_MAX: usize = 48 << 20;
/// A snapshot's JSON and its entry in the log, without its summary and the location of its manifest list.
const SNAPSHOT_BYTES: usize = 250;

/// Expires snapshots by the table's retention. The result's `rows` counts the deleted files.
pub(crate) async fn vacuum(target: &Target<'_>, with_orphans: bool) -> Result<WriteResult> {
    let Target { query, name, .. } = *target;
    check_unshared(query, &*load(query, name).await?).await?;
    let mut deleted = Deleted::default();
    // Orphans come first, so that a listing which lacks a live file stops everything.
    let mut has_more = with_orphans;
    while has_more {
        let survey = find_orphans(query, load(query, name).await?).await?;
        let mut table = survey.table;
        deleted.delete(query, &table, survey.old_metadata, Cause::OldMetadata).await?;
        if !lists::register(query, &mut table, &survey.orphans.all).await? {
            delete_unlisted(query, &table, survey.orphans, &mut deleted).await?;
        }
        has_more = survey.is_partial;
    }
    let table = load(query, name).await?;
    if let Some(cleanup) = expire_and_list(query, table, now_ms(query), Listed::InLocation).await? {
        deleted.files += cleanup.delete_unused(query).boxed().await?.rows;
    }
    Ok(WriteResult { rows: deleted.files, ..WriteResult::default() })
}

/// The second half of `VACUUM`, which does not conflict with other writers.
pub(crate) struct Cleanup {
    /// The table after the expiry.
    table: Arc<Table>,
    lists: Vec<List>,
    unlisted: Option<Files>,
}

impl Cleanup {
    /// Deletes the listed files. It deletes nothing unless every snapshot that remains could be read.
    pub(crate) async fn delete_unused(self, query: &Query) -> Result<WriteResult> {
        let (Self { mut table, mut lists, unlisted }, mut deleted) = (self, Deleted::default());
        if let Some(files) = unlisted {
            delete_unlisted(query, &table, files, &mut deleted).await?;
        }
        if !lists.is_empty() {
            let used = Reach::of(query, &mut table, &mut |_| Ok(())).await?;
            check_unshared(query, &table).await?;
            while !lists.is_empty() {
                table =
                    lists::carry_out_some(query, &table, &mut lists, &used, &mut deleted).await?;
            }
        }
        Ok(WriteResult { rows: deleted.files, ..WriteResult::default() })
    }
}

/// The first half, unasked: removes the snapshots that had expired at `now_ms`. None if no file is to be deleted.
pub(crate) async fn expire(
    query: &Query,
    name: &TableName,
    now_ms: i64,
) -> Result<Option<Cleanup>> {
    let table = load(query, name).await?;
    // The cleanup checks in any case. If it has left a list, further ones must not pile up behind it.
    let keeps_files =
        !registered(&table).is_empty() && check_unshared(query, &table).await.is_err();
    let listed = if keeps_files { Listed::Nothing } else { Listed::InLocation };
    Ok(expire_and_list(query, table, now_ms, listed).await?.filter(|_| !keeps_files))
}

async fn expire_and_list(
    query: &Query,
    mut table: Arc<Table>,
    now_ms: i64,
    listed: Listed,
) -> Result<Option<Cleanup>> {
    let rules = manual_rules(&table, now_ms);
    let expiry = expiry::run(query, &mut table, rules, listed).boxed().await?;
    let (lists, unlisted) = (registered(&table), expiry.and_then(|it| it.into_unlisted(&table)));
    Ok((!lists.is_empty() || unlisted.is_some()).then_some(Cleanup { table, lists, unlisted }))
}

/// Fails with a conflict if another table or catalog may use the table's files. Only the built-in catalog knows.
async fn check_unshared(query: &Query, table: &Table) -> Result<()> {
    if !table.is_in_built_in_catalog() {
        return Ok(());
    }
    query.service.lakehouse.check_unshared(&query.caller, &table.name).boxed().await
}

/// Steps 2 and 3 for a table that cannot have lists. A crash leaves the files as orphans.
async fn delete_unlisted(
    query: &Query,
    table: &Table,
    mut files: Files,
    deleted: &mut Deleted,
) -> Result<()> {
    let mut table = reload(query, table).await?;
    let used = Reach::of(query, &mut table, &mut |_| Ok(())).await?;
    require_gc(&table)?;
    files.all.retain(|it| !used.contains(&it.path));
    deleted.delete(query, &table, files.all, Cause::Expiry).await
}

/// What `VACUUM` would remove.
pub(crate) struct Preview {
    pub references: Vec<String>,
    pub snapshot_ids: Vec<i64>,
    /// Sorted by path.
    pub files: Files,
}

/// A dry run, which writes nothing.
pub(crate) async fn preview_vacuum(
    query: &Query,
    name: &TableName,
    with_orphans: bool,
) -> Result<Preview> {
    let mut table = load(query, name).await?;
    check_unshared(query, &table).await?;
    let rules = manual_rules(&table, now_ms(query));
    let mut preview = match Expiry::plan(query, &table, rules, Listed::InLocation).boxed().await? {
        Some(Expiry { expired, files, .. }) => {
            Preview { references: expired.references, snapshot_ids: expired.snapshot_ids, files }
        }
        None => {
            Preview { references: Vec::new(), snapshot_ids: Vec::new(), files: Files::new(query) }
        }
    };
    let files = &mut preview.files;
    let (folders, lists) = (Folders::of(&table)?, registered(&table));
    if !lists.is_empty() {
        let used = Reach::of(query, &mut table, &mut |_| Ok(())).await?;
        for list in lists {
            let mut listed = list.read(&table, &folders).await?;
            listed.retain(|it| !used.contains(&it.path));
            folders.spare_earlier_files(&table, &mut listed).await?;
            listed.into_iter().try_for_each(|it| files.push(it))?;
        }
    }
    if with_orphans {
        let Survey { orphans, old_metadata, .. } = find_orphans(query, table).await?;
        orphans.all.into_iter().chain(old_metadata).try_for_each(|it| files.push(it))?;
    }
    files.all.sort_unstable_by(|left, right| left.path.cmp(&right.path));
    files.all.dedup_by(|left, right| left.path == right.path);
    Ok(preview)
}

async fn find_orphans(query: &Query, table: Arc<Table>) -> Result<Survey> {
    require_gc(&table)?;
    let rules = Rules { now_ms: now_ms(query), is_automatic: false, keep_since_ms: None };
    let criteria = Criteria::of(&table, rules)?;
    let survey = Survey::take(query, table, criteria).boxed().await?;
    match survey.doubt {
        Some(doubt) => Err(ErrorKind::Conflict.error(doubt)),
        None => Ok(survey),
    }
}

fn manual_rules(table: &Table, now_ms: i64) -> Rules {
    Rules { now_ms, is_automatic: needs_repair(table), keep_since_ms: None }
}

/// Whether the table's history is about to stop its writers, so that even `VACUUM` expires by count.
fn needs_repair(table: &Table) -> bool {
    let sizes = table.metadata.snapshots().map(|snapshot| {
        let summary = snapshot.summary().additional_properties.iter();
        let summary = summary.map(|(name, value)| name.len() + value.len() + r#""":"","#.len());
        SNAPSHOT_BYTES + snapshot.manifest_list().len() + summary.sum::<usize>()
    });
    table.is_in_built_in_catalog() && sizes.sum::<usize>() > HISTORY_BYTES_MAX
}

fn now_ms(query: &Query) -> i64 {
    query.service.clock.wall().0 as i64
}

/// A table that shares its files with another has `gc.enabled` set to false.
fn require_gc(table: &Table) -> Result<()> {
    match table.metadata.properties().get(GC_ENABLED) {
        Some(value) if !is_on(Some(value)) => Err(ErrorKind::Forbidden.error(format!(
            "{} has gc.enabled set to {value}, so VACUUM may not expire its snapshots or delete its files",
            table.name
        ))),
        _ => Ok(()),
    }
}
