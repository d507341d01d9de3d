//! The automatic deletion of files: it carries out the lists that have waited long enough, and lists new orphans.
//! A sweep reads every manifest and lists the location, so it runs only a few times a day. A small file says when it
//! last ran. That file decides only about the time of the next sweep, so it may be lost or stale.

use std::sync::Arc;

use futures::FutureExt;
use object_store::ObjectStoreExt;
use serde::{Deserialize, Serialize};

use super::folders::maintenance_file;
use super::lists::{self, Cause, Deleted, FILES_PER_LIST_MAX, registered};
use super::survey::{Criteria, Survey};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::Table;
use crate::scan::current_files;
use crate::service::Query;
use crate::write::retention::policy::{DAY_MS, Policy};

const STATE_FILE: &str = "sweep.json";
const STATE_BYTES_MAX: u64 = 64 << 10;
const SWEEPS_PER_PERIOD: i64 = 4;
/// A writer that is killed leaves files without a commit, so even an idle table is swept this often.
const PAUSE_MAX_MS: i64 = 7 * DAY_MS;
/// The next sweep follows at once, and deletes the rest.
const FILES_PER_SWEEP_MAX: u64 = 3 * FILES_PER_LIST_MAX as u64;

/// What the last sweep has found.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct LastSweep {
    started_ms: i64,
    newest_unused_ms: Option<i64>,
    is_partial: bool,
    /// Why it has left files.
    pub problem: Option<String>,
}

impl LastSweep {
    pub(crate) async fn read(table: &Table, now_ms: i64) -> Result<Self> {
        let path = table.path(&maintenance_file(table, STATE_FILE))?;
        let content = match table.store().get(&path).await {
            Err(object_store::Error::NotFound { .. }) => return Ok(Self::default()),
            Ok(response) if response.meta.size > STATE_BYTES_MAX => return Ok(Self::default()),
            response => response?.bytes().await?,
        };
        // A clock that was far ahead must not put off all later sweeps.
        let last = serde_json::from_slice::<Self>(&content).ok();
        Ok(last.filter(|it| (0..now_ms + DAY_MS).contains(&it.started_ms)).unwrap_or_default())
    }

    /// When the next sweep is due.
    pub(crate) fn next_ms(&self, table: &Table, policy: &Policy) -> i64 {
        let Policy { delete_after_ms, orphan_age_ms, .. } = *policy;
        let after = |pause_ms: i64| self.started_ms.saturating_add(pause_ms);
        if self.is_partial {
            return self.started_ms;
        }
        let earliest_ms = after(delete_after_ms.min(orphan_age_ms) / SWEEPS_PER_PERIOD);
        if self.problem.is_some() {
            return earliest_ms;
        }
        let mut due_ms = after(PAUSE_MAX_MS);
        if let Some(list) = registered(table).first() {
            due_ms = due_ms.min(list.listed_ms.saturating_add(delete_after_ms));
        }
        // Sweeps go on until one has seen the files from the table's last activity grow old.
        let active_ms = table.metadata.last_updated_ms().max(self.newest_unused_ms.unwrap_or(0));
        if active_ms.saturating_add(orphan_age_ms) > self.started_ms {
            due_ms = due_ms.min(after(orphan_age_ms / SWEEPS_PER_PERIOD));
        }
        due_ms.max(earliest_ms)
    }
}

/// Sweeps, and updates `table`. Damage is no error here, but the result's `problem`.
pub(crate) async fn run(
    query: &Query,
    table: &mut Arc<Table>,
    criteria: Criteria,
    started_ms: i64,
    deleted: &mut Deleted,
) -> Result<LastSweep> {
    let mut sweep = LastSweep { started_ms, ..LastSweep::default() };
    match Survey::take(query, Arc::clone(table), criteria).boxed().await {
        Ok(survey) => *table = delete(query, survey, &mut sweep, deleted).boxed().await?,
        Err(error) if error.kind == ErrorKind::Internal => sweep.problem = Some(error.message),
        Err(error) => return Err(error),
    }
    let content = serde_json::to_vec(&sweep).expect("it has only texts and numbers");
    table.store().put(&table.path(&maintenance_file(table, STATE_FILE))?, content.into()).await?;
    Ok(sweep)
}

async fn delete(
    query: &Query,
    survey: Survey,
    sweep: &mut LastSweep,
    deleted: &mut Deleted,
) -> Result<Arc<Table>> {
    let mut table = survey.table;
    match super::check_unshared(query, &table).await {
        Err(error) if error.kind == ErrorKind::Conflict => {
            sweep.problem = Some(error.message);
            return Ok(table);
        }
        checked => checked?,
    }
    let cutoff_ms = sweep.started_ms.saturating_sub(Policy::of(&table.metadata)?.delete_after_ms);
    let mut due = registered(&table);
    due.retain(|list| list.listed_ms <= cutoff_ms);
    while !due.is_empty() && deleted.files < FILES_PER_SWEEP_MAX {
        table = lists::carry_out_some(query, &table, &mut due, &survey.used, deleted).await?;
    }
    deleted.delete(query, &table, survey.old_metadata, Cause::OldMetadata).await?;
    if is_fault_planted()
        && let Some(task) = current_files(&table, &[]).await?.first()
    {
        table.store().delete(&table.path(task.data.entry.file_path())?).await?;
    }
    sweep.is_partial = survey.is_partial || !due.is_empty();
    sweep.newest_unused_ms = survey.newest_unused_ms;
    sweep.problem = survey.doubt;
    // Orphans wait too: another engine may have expired their snapshots a moment ago.
    lists::register(query, &mut table, &survey.orphans.all).await?;
    Ok(table)
}

/// The fault that the seeded test of maintenance must find. Release builds do not have it.
fn is_fault_planted() -> bool {
    cfg!(debug_assertions)
        && std::env::var_os("PLANTED_MUTATION").is_some_and(|it| it == "delete_live_file")
}
