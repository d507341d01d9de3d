//! Compares a listing of a table's location with what its metadata reaches. The rest are orphans: the files of writers
//! that never committed, of snapshots that another engine has expired, and metadata files that have left the log.
//! A listing that lacks a live file may spell paths otherwise than the metadata does, so it stops all deletion.

use std::sync::Arc;

use futures::TryStreamExt;
use nilas_base::HashSet;
use nilas_iceberg::maintenance::{DELETE_AFTER_COMMIT, is_on};

use super::folders::{Folders, is_metadata_json};
use super::lists::{File, Files, registered};
use super::neighbours::Neighbours;
use super::reach::{Reach, fingerprint};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::Table;
use crate::service::Query;
use crate::write::reload;
use crate::write::retention::policy::Policy;
use crate::write::retention::{Rules, expired};

/// The next survey finds the others.
const ORPHANS_MAX: usize = 100_000;

/// Which unused files count as orphans.
#[derive(Clone, Copy)]
pub(crate) struct Criteria {
    /// Only those that were written before this time.
    pub files_before_ms: i64,
    pub metadata_before_ms: i64,
    /// Only those that [`Folders::is_provably_own`] accepts.
    pub is_automatic: bool,
}

impl Criteria {
    pub(crate) const NOTHING: Self =
        Self { files_before_ms: i64::MIN, metadata_before_ms: i64::MIN, is_automatic: true };

    pub(crate) fn of(table: &Table, rules: Rules) -> Result<Self> {
        let Rules { now_ms, is_automatic, .. } = rules;
        let age_ms = Policy::of(&table.metadata)?.orphan_age_ms;
        // A stopped streaming writer commits the files of its last checkpoints when it resumes.
        let marker_ms = expired(&table.metadata, &table.refs, rules)?.oldest_marker_ms;
        let deletes = table.metadata.properties().get(DELETE_AFTER_COMMIT);
        let keeps_metadata = is_automatic && !is_on(deletes);
        Ok(Self {
            files_before_ms: marker_ms.map_or(now_ms, |it| it.min(now_ms)).saturating_sub(age_ms),
            metadata_before_ms: if keeps_metadata {
                i64::MIN
            } else {
                now_ms.saturating_sub(age_ms)
            },
            is_automatic,
        })
    }
}

/// What a table's location holds.
pub(crate) struct Survey {
    /// The version that was compared.
    pub table: Arc<Table>,
    pub used: Reach,
    /// Those that are on no list yet.
    pub orphans: Files,
    /// No commit can name these, and the next listing would find them again, so they need no list.
    pub old_metadata: Vec<File>,
    /// When the newest of the files that are too young to be orphans was written.
    pub newest_unused_ms: Option<i64>,
    /// Whether there are more orphans than one survey returns.
    pub is_partial: bool,
    /// Why orphans cannot be told from files in use. There are none then.
    pub doubt: Option<String>,
}

impl Survey {
    /// Fails if no file of the table may be deleted.
    pub(crate) async fn take(
        query: &Query,
        mut table: Arc<Table>,
        criteria: Criteria,
    ) -> Result<Self> {
        let (folders, mut unseen) = (Folders::of(&table)?, HashSet::default());
        let mut expect = |file: File| -> Result<()> {
            if folders.is_in_location(&file.path) {
                unseen.insert(fingerprint(&file.path));
            }
            Ok(())
        };
        let used = Reach::of(query, &mut table, &mut expect).await?;
        let mut survey = Self {
            table,
            used,
            orphans: Files::new(query),
            old_metadata: Vec::new(),
            newest_unused_ms: None,
            is_partial: false,
            doubt: None,
        };
        let neighbours = survey.list(query, &folders, criteria, &mut unseen).await?;
        let current = reload(query, &survey.table).await?;
        super::require_gc(&current)?;
        survey.doubt = match &survey.used.unresolved {
            Some(location) => Some(format!("its file {location:?} cannot be found in a listing")),
            None => neighbours.find_other_table(&current).await?,
        };
        if survey.doubt.is_none() {
            neighbours.check_versions(&current)?;
            neighbours.check_forks(&survey.table).await?;
        }
        check_missing(query, current, &unseen).await?;
        survey.orphans.all.retain(|it| !neighbours.is_in_nested_table(&it.path));
        // One of the metadata files that were not read could be another table's.
        if survey.doubt.is_some() || neighbours.is_partial {
            survey.orphans.all.clear();
        }
        survey.is_partial &= !survey.orphans.all.is_empty();
        if survey.doubt.is_none() {
            survey.is_partial |= neighbours.is_partial;
            survey.old_metadata = neighbours.old;
        }
        let name = &survey.table.name;
        survey.doubt =
            survey.doubt.map(|it| format!("no orphans of {name} are deleted, because {it}"));
        Ok(survey)
    }

    /// Takes the files that exist out of `unseen`.
    async fn list(
        &mut self,
        query: &Query,
        folders: &Folders,
        criteria: Criteria,
        unseen: &mut HashSet<u64>,
    ) -> Result<Neighbours> {
        let (table, mut waiting) = (&self.table, Reach::new(query));
        for list in registered(table) {
            for file in list.read(table, folders).await? {
                waiting.insert(&file.path)?;
            }
        }
        let mut neighbours = Neighbours::new(table, folders);
        let mut listing = table.store().list(Some(&table.path(table.metadata.location())?));
        while let Some(object) = listing.try_next().await? {
            // Some origins round times down to the second.
            let written_ms = (object.last_modified.timestamp() + 1) * 1000;
            let file = File { path: object.location, bytes: object.size };
            unseen.remove(&fingerprint(&file.path));
            if self.used.contains(&file.path) || waiting.contains(&file.path) {
                continue;
            }
            let is_metadata = is_metadata_json(&file.path);
            let is_candidate = folders.is_known_kind(&file.path)
                && !folders.had_file(&file.path, object.last_modified.timestamp_millis())
                && (!criteria.is_automatic || folders.is_provably_own(&file.path));
            let before_ms =
                if is_metadata { criteria.metadata_before_ms } else { criteria.files_before_ms };
            let is_orphan = is_candidate && written_ms <= before_ms;
            if is_candidate && !is_orphan {
                self.newest_unused_ms = self.newest_unused_ms.max(Some(written_ms));
            }
            if is_metadata {
                neighbours.add(file, written_ms, is_orphan);
            } else if is_orphan && self.orphans.all.len() < ORPHANS_MAX {
                self.orphans.push(file)?;
            } else {
                self.is_partial |= is_orphan;
            }
        }
        Ok(neighbours)
    }
}

/// Fails if the table still uses a file that the listing lacked. Another process may have expired and deleted it.
async fn check_missing(query: &Query, mut table: Arc<Table>, unseen: &HashSet<u64>) -> Result<()> {
    if unseen.is_empty() {
        return Ok(());
    }
    let mut missing = None;
    let mut check = |file: File| -> Result<()> {
        if unseen.contains(&fingerprint(&file.path)) {
            missing = Some(file.path);
        }
        Ok(())
    };
    Reach::of(query, &mut table, &mut check).await?;
    let Some(path) = missing else { return Ok(()) };
    Err(ErrorKind::Internal.error(format!(
        "no file of {} is deleted, because the listing of its location lacks the live file {path}; \
         restore the file, or expire the snapshots that use it",
        table.name
    )))
}
