//! Sends a commit that changes a table's definition, and finds out from the table what became of it.
//! Such a commit has no ID. While it may have been applied, only the very same commit is sent again, and only while
//! its requirements hold: a `DROP COLUMN` that is planned again could drop another writer's new column.

use iceberg::spec::{MAIN_BRANCH, PartitionSpec, Schema, SnapshotRetention, TableMetadata};
use iceberg::{TableRequirement, TableUpdate};

use crate::error::{ErrorKind, QueryError};
use crate::lakehouse::{CommitOutcome, LAST_ADDED, Table};
use crate::service::Query;
use crate::write::reload;
use crate::write::retries::Retries;

/// What is sent to the catalog.
#[derive(Default)]
pub(crate) struct Commit {
    pub requirements: Vec<TableRequirement>,
    pub updates: Vec<TableUpdate>,
    /// Names that pass from one field to another, so that no file may be read by them any more.
    pub reused_names: Vec<String>,
    /// Whether the current snapshot lists manifests without live files that need a dropped column.
    pub needs_new_manifest_list: bool,
    /// A branch of an empty table, which needs a snapshot without rows to point at.
    pub empty_branch: Option<(String, SnapshotRetention)>,
}

/// What became of a commit.
pub(crate) enum Sent {
    Applied,
    /// It was not applied, because the table had changed.
    Conflict,
    /// It was not applied, or the error says that this is unknown.
    Failed(QueryError),
}

impl Commit {
    /// Adds what another commit for the same table does.
    pub(crate) fn extend(&mut self, other: Commit) {
        self.requirements.extend(other.requirements);
        self.updates.extend(other.updates);
        self.reused_names.extend(other.reused_names);
        self.needs_new_manifest_list |= other.needs_new_manifest_list;
        self.empty_branch = self.empty_branch.take().or(other.empty_branch);
    }

    /// Requires that the schema, the partition spec and the sort order are still these. Each depends on the others.
    pub(crate) fn assert_definition(&mut self, metadata: &TableMetadata) {
        self.requirements.extend([
            TableRequirement::CurrentSchemaIdMatch {
                current_schema_id: metadata.current_schema_id(),
            },
            TableRequirement::LastAssignedFieldIdMatch {
                last_assigned_field_id: metadata.last_column_id(),
            },
            TableRequirement::DefaultSpecIdMatch {
                default_spec_id: metadata.default_partition_spec_id(),
            },
            TableRequirement::LastAssignedPartitionIdMatch {
                last_assigned_partition_id: metadata.last_partition_id(),
            },
            TableRequirement::DefaultSortOrderIdMatch {
                default_sort_order_id: metadata.default_sort_order_id(),
            },
        ]);
    }

    /// Requires that a branch or tag still has this snapshot, or does not exist.
    pub(crate) fn assert_reference(&mut self, name: &str, snapshot_id: Option<i64>) {
        self.requirements
            .push(TableRequirement::RefSnapshotIdMatch { r#ref: name.to_owned(), snapshot_id });
    }

    /// Requires that no row has changed.
    pub(crate) fn assert_current_snapshot(&mut self, table: &Table) {
        self.assert_reference(MAIN_BRANCH, table.metadata.current_snapshot_id());
    }

    /// Makes a schema current, and adds it unless the table has its ID.
    pub(crate) fn set_schema(&mut self, metadata: &TableMetadata, schema: &Schema) {
        let mut schema_id = schema.schema_id();
        if metadata.schema_by_id(schema_id).is_none() {
            self.updates.push(TableUpdate::AddSchema { schema: schema.clone() });
            schema_id = LAST_ADDED;
        }
        if schema_id != metadata.current_schema_id() {
            self.updates.push(TableUpdate::SetCurrentSchema { schema_id });
        }
    }

    /// Makes a partition spec the default, and adds it unless the table has its ID.
    pub(crate) fn set_spec(&mut self, metadata: &TableMetadata, spec: &PartitionSpec) {
        let mut spec_id = spec.spec_id();
        if metadata.partition_spec_by_id(spec_id).is_none() {
            self.updates.push(TableUpdate::AddSpec { spec: spec.clone().into_unbound() });
            spec_id = LAST_ADDED;
        }
        if spec_id != metadata.default_partition_spec_id() {
            self.updates.push(TableUpdate::SetDefaultSpec { spec_id });
        }
    }

    /// Sets properties, and removes those without a value.
    pub(crate) fn change_properties(&mut self, changes: Vec<(String, Option<String>)>) {
        let (mut updates, mut removals) = (Vec::new(), Vec::new());
        for (key, value) in changes {
            match value {
                Some(value) => updates.push((key, value)),
                None => removals.push(key),
            }
        }
        removals.retain(|key| updates.iter().all(|(set, _)| set != key));
        if !removals.is_empty() {
            self.updates.push(TableUpdate::RemoveProperties { removals });
        }
        if !updates.is_empty() {
            self.updates
                .push(TableUpdate::SetProperties { updates: updates.into_iter().collect() });
        }
    }

    /// Sends the commit, which was planned for `table`. One without updates is not sent.
    pub(crate) async fn send(&self, query: &Query, table: &Table) -> Sent {
        if self.updates.is_empty() {
            return Sent::Applied;
        }
        // Once a request is lost, it may arrive at any time, whatever later requests are told.
        let mut doubt = None;
        let mut retries = Retries::new(table).ok();
        loop {
            let (requirements, updates) = (self.requirements.clone(), self.updates.clone());
            let sent = query.service.lakehouse.commit(&query.caller, table, requirements, updates);
            let failure = match sent.await.unwrap_or_else(CommitOutcome::unsent) {
                CommitOutcome::Committed => return Sent::Applied,
                CommitOutcome::Conflict => None,
                CommitOutcome::Failed(failure) => Some(failure),
            };
            if let Some(failure) = failure.as_ref().filter(|failure| failure.may_arrive_later) {
                doubt = Some(failure.error.clone());
            }
            // A gateway can turn the response to a commit that was applied into any error.
            let now = loop {
                match reload(query, table).await {
                    Ok(now) => break now,
                    Err(error)
                        if error.kind == ErrorKind::Unavailable && wait(&mut retries).await => {}
                    Err(error) => return unknown(table, &doubt.unwrap_or(error)),
                }
            };
            if self.is_applied(table, &now) {
                return Sent::Applied;
            }
            let may_repeat = failure.as_ref().map_or(doubt.is_some(), |failure| failure.may_repeat);
            let can_apply = self.can_apply(&now);
            if may_repeat && can_apply && wait(&mut retries).await {
                continue;
            }
            return match (doubt, failure) {
                (Some(cause), _) => unknown(table, &cause),
                (None, Some(failure)) if can_apply || !may_repeat => Sent::Failed(failure.error),
                (None, _) => Sent::Conflict,
            };
        }
    }

    fn can_apply(&self, now: &Table) -> bool {
        self.requirements.iter().all(|it| it.check(Some(&now.metadata)).is_ok())
    }

    /// The properties that follow a new schema prove nothing, since a catalog may rewrite the name mapping.
    fn is_applied(&self, before: &Table, now: &Table) -> bool {
        let is_schema = |update: &&TableUpdate| {
            matches!(update, TableUpdate::AddSchema { .. } | TableUpdate::SetCurrentSchema { .. })
        };
        match self.updates.iter().find(is_schema) {
            Some(update) => shows(update, before, now),
            None => self.updates.iter().all(|update| shows(update, before, now)),
        }
    }
}

/// Whether a table has the effect of an update, or has had it since `before`.
fn shows(update: &TableUpdate, before: &Table, now: &Table) -> bool {
    let metadata = &now.metadata;
    match update {
        TableUpdate::AddSchema { schema } => {
            metadata.schemas_iter().any(|other| other.as_struct() == schema.as_struct())
        }
        TableUpdate::SetCurrentSchema { schema_id } => metadata.current_schema_id() == *schema_id,
        TableUpdate::AddSpec { spec } => metadata
            .partition_specs_iter()
            .any(|other| PartitionSpec::clone(other).into_unbound().fields() == spec.fields()),
        TableUpdate::SetDefaultSpec { spec_id } => {
            [LAST_ADDED, metadata.default_partition_spec_id()].contains(spec_id)
        }
        TableUpdate::UpgradeFormatVersion { format_version } => {
            now.format_version >= *format_version
        }
        TableUpdate::SetProperties { updates } => {
            updates.iter().all(|(key, value)| metadata.properties().get(key) == Some(value))
        }
        TableUpdate::RemoveProperties { removals } => {
            removals.iter().all(|key| !metadata.properties().contains_key(key))
        }
        TableUpdate::SetSnapshotRef { ref_name, reference } if ref_name == MAIN_BRANCH => {
            let (id, last) = (reference.snapshot_id, before.metadata.history().last());
            let mut since = metadata.history().iter().rev().take_while(|it| Some(*it) != last);
            metadata.current_snapshot_id() == Some(id)
                || last.is_some() && since.any(|entry| entry.snapshot_id == id)
        }
        TableUpdate::SetSnapshotRef { ref_name, reference } => {
            now.refs.get(ref_name) == Some(reference)
        }
        TableUpdate::RemoveSnapshotRef { ref_name } => !now.refs.contains_key(ref_name),
        _ => false,
    }
}

/// A table whose `commit.retry.*` properties are malformed has no retries.
async fn wait(retries: &mut Option<Retries>) -> bool {
    match retries {
        Some(retries) => retries.wait().await,
        None => false,
    }
}

fn unknown(table: &Table, cause: &QueryError) -> Sent {
    Sent::Failed(ErrorKind::Unavailable.error(format!(
        "it is unknown whether {} was changed ({cause}); look at the table before you repeat the \
         statement",
        table.name
    )))
}
