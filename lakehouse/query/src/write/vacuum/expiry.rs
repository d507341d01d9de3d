//! Removes expired snapshots. The same commit lists the files that only they used and stores their idempotency keys,
//! so a process that is killed at any point loses neither.

use std::sync::Arc;

use futures::FutureExt;
use iceberg::spec::{MAIN_BRANCH, StatisticsFile};
use iceberg::util::snapshot::ancestors_of;
use iceberg::{TableRequirement, TableUpdate};
use nilas_catalog_client::statistics::holds_index;

use super::draft::Draft;
use super::folders::Folders;
use super::lists::{self, Cause, File, Files};
use super::reach::{RESTARTS_MAX, Reach, after_other_expiry};
use super::require_gc;
use crate::error::{ErrorKind, Result};
use crate::lakehouse::{CommitOutcome, Table};
use crate::service::Query;
use crate::write::idempotency::archive;
use crate::write::reload;
use crate::write::retention::policy::Policy;
use crate::write::retention::{Expired, Rules, expired};
use crate::write::retries::Retries;
use crate::write::turns::Turn;

/// Reading more could outlast every pass of automatic maintenance. Their files are found as orphans instead.
const WALKED_SNAPSHOTS_MAX: usize = 10_000;

/// Which files of the expired snapshots are listed for deletion.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Listed {
    Nothing,
    /// Those that [`Folders::is_disposable`] accepts.
    Disposable,
    InLocation,
}

/// One commit that expires snapshots.
pub(crate) struct Expiry {
    pub expired: Expired,
    pub files: Files,
    draft: Draft,
    /// Whether the storage has accepted the lists of `files`.
    has_lists: bool,
    index: Option<StatisticsFile>,
}

/// Expires what is due, and updates `table`. Returns what was committed.
pub(crate) async fn run(
    query: &Query,
    table: &mut Arc<Table>,
    rules: Rules,
    listed: Listed,
) -> Result<Option<Expiry>> {
    for _ in 0..RESTARTS_MAX {
        let mut expiry = match Expiry::plan(query, table, rules, listed).boxed().await {
            Ok(Some(expiry)) => expiry,
            Ok(None) => return Ok(None),
            Err(error) => {
                *table = after_other_expiry(query, table, error).await?;
                continue;
            }
        };
        if expiry.commit(query, table, rules).boxed().await? {
            return Ok(Some(expiry));
        }
    }
    Err(ErrorKind::Conflict.error(format!(
        "other writers kept changing the history of {}, and no snapshot was expired; try again",
        table.name
    )))
}

impl Expiry {
    /// Writes nothing. None if nothing has expired.
    pub(crate) async fn plan(
        query: &Query,
        table: &Table,
        rules: Rules,
        listed: Listed,
    ) -> Result<Option<Self>> {
        require_gc(table)?;
        let expired = expired(&table.metadata, &table.refs, rules)?;
        let cutoff_ms = rules.now_ms.saturating_sub(expired.key_age_ms);
        let cutoff_ms = rules.keep_since_ms.map_or(cutoff_ms, |since_ms| since_ms.min(cutoff_ms));
        let mut draft = Draft::default();
        let key_files = archive::update(table, &expired, cutoff_ms, &mut draft).await?;
        if expired.snapshot_ids.is_empty() && expired.references.is_empty() && draft.is_empty() {
            return Ok(None);
        }
        let index = moved_index(table, &expired).filter(|_| rules.is_automatic);
        let mut expiry = Self { expired, files: Files::new(query), draft, has_lists: false, index };
        if listed != Listed::Nothing {
            expiry.find_files(query, table, listed, key_files).await?;
        }
        Ok(Some(expiry))
    }

    /// The files, if the storage or the catalog has not kept their lists. `table` is from after the commit.
    pub(crate) fn into_unlisted(self, table: &Table) -> Option<Files> {
        let is_listed =
            table.is_in_built_in_catalog() || self.has_lists && self.draft.is_applied(table);
        (!is_listed).then_some(self.files)
    }

    /// After a walk of all that stays, whatever else the expired snapshots reach is theirs alone.
    async fn find_files(
        &mut self,
        query: &Query,
        table: &Table,
        listed: Listed,
        key_files: Vec<(String, u64)>,
    ) -> Result<()> {
        let Self { expired, files, index, .. } = self;
        let (mut gone, kept): (Vec<_>, Vec<_>) =
            table.metadata.snapshots().cloned().partition(|it| expired.contains(it.snapshot_id()));
        if listed == Listed::Disposable {
            gone.truncate(WALKED_SNAPSHOTS_MAX);
        }
        let (folders, mut reach) = (Folders::of(table)?, Reach::new(query));
        if !gone.is_empty() {
            reach.add_snapshots(table, kept, &mut |_| Ok(())).await?;
        }
        reach.add_statistics(table, &|id| !expired.contains(id), &mut |_| Ok(()))?;
        if let Some(index) = index {
            reach.add(table, &index.statistics_path, 0, &mut |_| Ok(()))?;
        }
        let mut found = |file: File| {
            let is_listed = match listed {
                Listed::InLocation => folders.is_in_location(&file.path),
                _ => folders.is_disposable(&file.path),
            };
            if is_listed { files.push(file) } else { Ok(()) }
        };
        // A damaged old snapshot must not block expiry for good.
        reach.skips_damage = true;
        reach.add_snapshots(table, gone, &mut found).await?;
        reach.add_statistics(table, &|_| true, &mut found)?;
        for (location, bytes) in key_files {
            reach.add(table, &location, bytes, &mut found)?;
        }
        folders.spare_earlier_files(table, &mut files.all).await
    }

    /// Returns false if the table has changed so that the plan has to be made again. Appends never cause that.
    async fn commit(
        &mut self,
        query: &Query,
        table: &mut Arc<Table>,
        rules: Rules,
    ) -> Result<bool> {
        let (policy, mut retries) = (Policy::of(&table.metadata)?, Retries::new(table)?);
        let mut lists =
            lists::stage(query, table, &self.files.all, Cause::Expiry, &mut self.draft).await?;
        self.has_lists = lists.is_some();
        let mut staged = self.draft.stage(table).await?;
        loop {
            let turn = Turn::take(table.metadata.uuid(), &query.service.clock).await;
            *table = reload(query, table).await?;
            require_gc(table)?;
            if Policy::of(&table.metadata)? != policy || !self.is_still_due(table, rules)? {
                return Ok(false);
            }
            // From here on the commit may have happened, so its files must stay.
            staged.protect();
            if let Some(lists) = &mut lists {
                lists.protect();
            }
            let (requirements, updates) = (self.requirements(table), self.updates(table));
            let lakehouse = &query.service.lakehouse;
            let outcome = lakehouse.commit(&query.caller, table, requirements, updates).await?;
            drop(turn);
            *table = reload(query, table).await?;
            if matches!(outcome, CommitOutcome::Committed) || self.is_applied(table) {
                return Ok(true);
            }
            retries.after(outcome, &table.name).await?;
        }
    }

    fn is_still_due(&self, table: &Table, rules: Rules) -> Result<bool> {
        let now = expired(&table.metadata, &table.refs, rules)?;
        Ok(self.expired.snapshot_ids.iter().all(|id| now.contains(*id))
            && self.expired.references.iter().all(|name| now.references.contains(name))
            && self.index == moved_index(table, &self.expired).filter(|_| rules.is_automatic))
    }

    fn is_applied(&self, table: &Table) -> bool {
        self.expired.snapshot_ids.iter().all(|id| table.metadata.snapshot_by_id(*id).is_none())
            && !self.expired.references.iter().any(|name| table.refs.contains_key(name))
            && self.draft.is_applied(table)
    }

    fn requirements(&self, table: &Table) -> Vec<TableRequirement> {
        let others = table.refs.iter().filter(|(name, _)| *name != MAIN_BRANCH);
        let heads = others.map(|(name, reference)| (name.clone(), Some(reference.snapshot_id)));
        let heads = heads.chain([(MAIN_BRANCH.to_owned(), table.metadata.current_snapshot_id())]);
        // The built-in catalog never removes a snapshot that a reference names, so steady writers cannot starve expiry.
        let asserted = heads.filter(|(name, _)| {
            !table.is_in_built_in_catalog() || self.expired.references.contains(name)
        });
        let requirement =
            |(name, snapshot_id)| TableRequirement::RefSnapshotIdMatch { r#ref: name, snapshot_id };
        asserted.map(requirement).collect()
    }

    fn updates(&self, table: &Table) -> Vec<TableUpdate> {
        let Expired { references, snapshot_ids, .. } = &self.expired;
        let (metadata, mut updates) = (&table.metadata, self.draft.updates());
        let references = references.iter().cloned();
        updates.extend(references.map(|ref_name| TableUpdate::RemoveSnapshotRef { ref_name }));
        updates
            .extend(self.index.clone().map(|statistics| TableUpdate::SetStatistics { statistics }));
        for &snapshot_id in snapshot_ids {
            if metadata.statistics_for_snapshot(snapshot_id).is_some() {
                updates.push(TableUpdate::RemoveStatistics { snapshot_id });
            }
            if metadata.partition_statistics_for_snapshot(snapshot_id).is_some() {
                updates.push(TableUpdate::RemovePartitionStatistics { snapshot_id });
            }
        }
        if !snapshot_ids.is_empty() {
            updates.push(TableUpdate::RemoveSnapshots { snapshot_ids: snapshot_ids.clone() });
        }
        updates
    }
}

/// Searches use the vector index of the nearest ancestor that has one. If they would lose it, it moves to the oldest
/// remaining ancestor without statistics.
fn moved_index(table: &Table, expired: &Expired) -> Option<StatisticsFile> {
    let metadata = &table.metadata;
    let ancestors = ancestors_of(metadata, metadata.current_snapshot_id()?);
    let (mut vacant, mut is_cut_off) = (None, false);
    for id in ancestors.take(metadata.snapshots().len()).map(|it| it.snapshot_id()) {
        is_cut_off |= expired.contains(id);
        match metadata.statistics_for_snapshot(id) {
            Some(file) if holds_index(&file.statistics_path) => {
                let snapshot_id = vacant.filter(|_| is_cut_off)?;
                return Some(StatisticsFile { snapshot_id, ..file.clone() });
            }
            None if !is_cut_off => vacant = Some(id),
            _ => {}
        }
    }
    None
}
