//! A table as one of its branches shows it. Branches share everything but their snapshots.
//! Code that reads or extends a table's rows asks for its `head`, since the metadata's current snapshot is that of `main`.

use std::sync::Arc;

use iceberg::spec::{MAIN_BRANCH, SnapshotRef, SnapshotReference, SnapshotRetention};

use super::{Freshness, Lakehouse, Table, TableName};
use crate::caller::Caller;
use crate::error::{ErrorKind, Result};

impl Table {
    /// The name of the branch that is read and written.
    pub(crate) fn branch(&self) -> &str {
        self.branch.as_deref().unwrap_or(MAIN_BRANCH)
    }

    /// The ID of [`Table::head`].
    pub(crate) fn head_id(&self) -> Option<i64> {
        match &self.branch {
            Some(name) => self.refs.get(name).map(|reference| reference.snapshot_id),
            None => self.metadata.current_snapshot_id(),
        }
    }

    /// The branch's latest snapshot, if it has one.
    pub(crate) fn head(&self) -> Option<&SnapshotRef> {
        self.metadata.snapshot_by_id(self.head_id()?)
    }

    /// The same version of the table on a branch, which need not exist yet.
    pub(crate) fn on_branch(&self, name: &str) -> Table {
        let mut table = self.clone();
        table.branch = (name != MAIN_BRANCH).then(|| name.to_owned());
        table
    }

    /// The same for a branch that must exist. Without a name, the table stays on its branch.
    pub(crate) fn on_existing_branch(self: Arc<Self>, name: Option<&str>) -> Result<Arc<Table>> {
        let Some(name) = name.filter(|name| *name != self.branch()) else { return Ok(self) };
        self.check_branch(name)?;
        Ok(Arc::new(self.on_branch(name)))
    }

    /// Fails unless the table has this branch. Even an empty table has `main`.
    pub(crate) fn check_branch(&self, name: &str) -> Result<()> {
        match self.refs.get(name) {
            _ if name == MAIN_BRANCH => Ok(()),
            Some(reference) if reference.is_branch() => Ok(()),
            Some(_) => {
                Err(ErrorKind::InvalidInput.error(format!("{name:?} is a tag, not a branch")))
            }
            None => Err(ErrorKind::NotFound.error(format!(
                "{} has no branch {name:?}; create it with ALTER TABLE ... CREATE BRANCH",
                self.name
            ))),
        }
    }

    /// A branch at another snapshot. Setting a branch also sets its retention, so that is repeated.
    pub(crate) fn moved_branch(&self, name: &str, snapshot_id: i64) -> SnapshotReference {
        let retention = self.refs.get(name).map(|reference| reference.retention.clone());
        SnapshotReference::new(
            snapshot_id,
            retention.unwrap_or(SnapshotRetention::branch(None, None, None)),
        )
    }
}

impl Lakehouse {
    /// Splits `table@branch` in a request that is not SQL. There, `@` can also be part of a table's name, so the name
    /// is split only if no table has all of it and one has its first part.
    pub(crate) async fn split_branch(
        &self,
        caller: &Caller,
        name: &TableName,
    ) -> Result<(TableName, Option<String>)> {
        if let Some((table, branch)) = name.table.split_once('@')
            && !table.is_empty()
            && !Box::pin(self.has_table(caller, name)).await?
        {
            let table = TableName { table: table.to_owned(), ..name.clone() };
            if Box::pin(self.has_table(caller, &table)).await? {
                return Ok((table, Some(branch.to_owned())));
            }
        }
        Ok((name.clone(), None))
    }

    async fn has_table(&self, caller: &Caller, name: &TableName) -> Result<bool> {
        // Catalogs also refuse names that they do not allow, or for which the caller has no grant.
        const ABSENT: [ErrorKind; 3] =
            [ErrorKind::NotFound, ErrorKind::InvalidInput, ErrorKind::Forbidden];
        match self.entry(caller, name, Freshness::Revalidate).await {
            Err(error) if ABSENT.contains(&error.kind) => Ok(false),
            loaded => loaded.map(|_| true),
        }
    }
}
