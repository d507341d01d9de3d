//! Changes of a table's definition and references, each in one commit. Some need a snapshot first that changes no row.
//! A change is planned against the table's current state, and again after a conflict.

pub(super) mod columns;
pub(super) mod commit;
pub(super) mod guards;
mod imported;
mod name_mapping;
mod partitioning;
pub(super) mod references;
pub(super) mod replacements;
pub(super) mod schema;
pub(super) mod settings;

use std::sync::Arc;

use futures::FutureExt;
use iceberg::TableUpdate;
use iceberg::spec::{Operation, SnapshotRetention};

pub(crate) use self::columns::{ColumnChange, Position};
use self::commit::{Commit, Sent};
pub(crate) use self::partitioning::PartitionChange;
pub(crate) use self::references::{Existing, Reference, ReferenceKind};
use super::delivery::{Delivery, Request};
use super::removal::{Extent, Removal};
use super::retries::Retries;
use super::snapshot::{Changes, write_snapshot};
use super::uncommitted::Uncommitted;
use super::{load, reload};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::{Access, Freshness, Table, TableName};
use crate::scan::Version;
use crate::service::Query;

/// What `ALTER TABLE` does.
pub(crate) enum Alteration {
    /// Changes the schema, in this order.
    Columns(Vec<ColumnChange>),
    /// Sets properties, and removes those without a value.
    Properties(Vec<(String, Option<String>)>),
    /// Changes how new files are partitioned.
    Partitioning(PartitionChange),
    /// Creates or moves a tag or branch.
    SetReference(Reference),
    /// Removes a tag or branch.
    DropReference { kind: ReferenceKind, name: String, if_exists: bool },
    /// Moves a branch to a version that has all of its changes.
    FastForward { branch: String, version: Version },
    /// Makes an earlier snapshot the current one.
    Rollback { version: Version, only_to_ancestor: bool },
}

/// Applies alterations of different kinds in one commit.
pub(crate) async fn alter_table(
    query: &Arc<Query>,
    name: &TableName,
    alterations: &[Alteration],
) -> Result<()> {
    let mut table = load(query, name).await?;
    // Made late, so that a malformed `commit.retry.*` property can be corrected.
    let mut retries = None;
    loop {
        let mut commit = Commit::default();
        for alteration in alterations {
            commit.extend(plan(query, &table, alteration).await?);
        }
        if commit.needs_new_manifest_list {
            renew_manifest_list(query, &table).boxed().await?;
            table = reload(query, &table).await?;
            continue;
        }
        if !commit.reused_names.is_empty() {
            let rewritten = imported::rewrite(query, &table, &commit.reused_names).await?;
            commit.assert_current_snapshot(&rewritten);
        }
        let sent = match commit.empty_branch.take() {
            Some((name, retention)) => {
                start_empty_branch(query, &table.on_branch(&name), retention).boxed().await?
            }
            None => commit.send(query, &table).await,
        };
        match sent {
            Sent::Applied => return Ok(()),
            Sent::Failed(error) => return Err(error),
            Sent::Conflict => {}
        }
        let retries = match &mut retries {
            Some(retries) => retries,
            None => retries.insert(Retries::new(&table)?),
        };
        retries.after_conflict(name).await?;
        table = reload(query, &table).await?;
    }
}

/// Commits a snapshot with the same files, which like any other leaves out the manifests without live files. Losing
/// to another writer's snapshot does as well.
async fn renew_manifest_list(query: &Query, table: &Table) -> Result<()> {
    let (mut files, mut retries) = (Uncommitted::default(), Retries::new(table)?);
    let (added, removed) = (Vec::new(), Removal::default());
    let changes = Changes { operation: Operation::Replace, rows: 0, added, removed };
    let kept = changes.removed.apply(table).await?;
    let snapshot = write_snapshot(table, &changes, kept, Vec::new(), &mut files).await?;
    if Request::new(table, &snapshot).send(query, &mut files, &mut retries).await?
        == Delivery::Rejected
    {
        let message = format!("the catalog reported a conflict for {}; try again", table.name);
        return Err(ErrorKind::Conflict.error(message));
    }
    Ok(())
}

/// Gives the table's branch a snapshot without rows, as Spark does for a branch of an empty table.
async fn start_empty_branch(
    query: &Query,
    table: &Table,
    retention: SnapshotRetention,
) -> Result<Sent> {
    let (mut files, mut retries) = (Uncommitted::default(), Retries::new(table)?);
    let operation = if table.head().is_some() { Operation::Delete } else { Operation::Append };
    let removed = Removal { extent: Extent::Everything, ..Removal::default() };
    let changes = Changes { operation, rows: 0, added: Vec::new(), removed };
    let old = changes.removed.apply(table).await?;
    let snapshot = write_snapshot(table, &changes, old, Vec::new(), &mut files).await?;
    let mut request = Request::new(table, &snapshot);
    if let Some(TableUpdate::SetSnapshotRef { reference, .. }) = request.updates.last_mut() {
        reference.retention = retention;
    }
    let delivery = request.send(query, &mut files, &mut retries).await?;
    Ok(if delivery == Delivery::Committed { Sent::Applied } else { Sent::Conflict })
}

async fn plan(query: &Query, table: &Table, alteration: &Alteration) -> Result<Commit> {
    match alteration {
        Alteration::Columns(changes) => schema::plan(table, changes).await,
        Alteration::Properties(changes) => settings::plan(query, table, changes).await,
        Alteration::Partitioning(change) => partitioning::plan(table, change),
        Alteration::SetReference(reference) => references::set(table, reference).boxed().await,
        Alteration::DropReference { kind, name, if_exists } => {
            references::remove(table, *kind, name, *if_exists)
        }
        Alteration::FastForward { branch, version } => {
            references::fast_forward(table, branch, version).boxed().await
        }
        Alteration::Rollback { version, only_to_ancestor } => {
            references::roll_back(table, version, *only_to_ancestor).await
        }
    }
}

/// Gives a table another name in its catalog.
pub(crate) async fn rename_table(query: &Query, from: &TableName, to: &TableName) -> Result<()> {
    query.permit(Access::Admin)?;
    let (lakehouse, caller) = (&query.service.lakehouse, &query.caller);
    // A table that cannot be read can still be renamed.
    if let Ok(table) = lakehouse.load(caller, from, Access::Admin, Freshness::Revalidate).await {
        guards::refuse_for_vectors_api(&table, "be renamed")?;
    }
    lakehouse.rename_table(caller, from, to).await
}
