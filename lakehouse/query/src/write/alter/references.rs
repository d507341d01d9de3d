//! Tags, branches, rollback and fast-forward. All only point a reference at a snapshot that exists.
//! The catalog logs a rollback with the time at which it happened, so time travel finds what was current when.

use iceberg::TableUpdate;
use iceberg::spec::{
    MAIN_BRANCH, NestedFieldRef, SnapshotRef, SnapshotReference, SnapshotRetention,
};
use iceberg::util::snapshot::ancestors_of;

use super::commit::Commit;
use super::{guards, imported, name_mapping, replacements};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::Table;
use crate::scan::{self, NAME_MAPPING_PROPERTY, Version};
use crate::write::branches::{ancestor_ids, commits_ahead};

/// A tag or branch to create or move.
pub(crate) struct Reference {
    /// Which of the two it is.
    pub kind: ReferenceKind,
    /// Its name.
    pub name: String,
    /// Its snapshot.
    pub version: Version,
    /// The age of the snapshot at which expiry removes the reference. One that is moved keeps its own by default.
    pub retention_ms: Option<i64>,
    /// What becomes of a reference with this name.
    pub existing: Existing,
}

/// Whether a reference can be written to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReferenceKind {
    Tag,
    Branch,
}

impl ReferenceKind {
    fn noun(self) -> &'static str {
        match self {
            Self::Tag => "tag",
            Self::Branch => "branch",
        }
    }
}

/// What a statement does if its tag or branch exists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Existing {
    /// `CREATE`.
    Refuse,
    /// `CREATE ... IF NOT EXISTS`.
    Keep,
    /// `CREATE OR REPLACE`.
    Replace,
    /// `REPLACE`, which fails if there is none.
    Require,
}

/// Plans the creation or move of a tag or branch.
pub(super) async fn set(table: &Table, wanted: &Reference) -> Result<Commit> {
    let (mut commit, name, noun) = (Commit::default(), &wanted.name, wanted.kind.noun());
    let old = find(table, wanted.kind, name, wanted.existing == Existing::Require)?;
    match (old, wanted.existing) {
        (Some(_), Existing::Keep) => return Ok(commit),
        (Some(_), Existing::Refuse) => {
            return Err(ErrorKind::Conflict.error(format!(
                "{} already has the {noun} {name:?}; move it with CREATE OR REPLACE {}",
                table.name,
                noun.to_uppercase()
            )));
        }
        _ => {}
    }
    if old.is_none() && name.parse().is_ok_and(|id| table.metadata.snapshot_by_id(id).is_some()) {
        let message = format!("{name:?} is the ID of a snapshot; give the {noun} another name");
        return Err(ErrorKind::InvalidInput.error(message));
    }
    let mut retention = match (old, wanted.kind) {
        (Some(old), _) => old.retention.clone(),
        (None, ReferenceKind::Tag) => SnapshotRetention::Tag { max_ref_age_ms: None },
        (None, ReferenceKind::Branch) => SnapshotRetention::branch(None, None, None),
    };
    let (SnapshotRetention::Tag { max_ref_age_ms }
    | SnapshotRetention::Branch { max_ref_age_ms, .. }) = &mut retention;
    *max_ref_age_ms = wanted.retention_ms.or(*max_ref_age_ms);
    if wanted.kind == ReferenceKind::Branch {
        let Some(head) = wanted.version.resolve(table)?.0 else {
            commit.empty_branch = Some((name.clone(), retention));
            return Ok(commit);
        };
        check_as_head(table, &head).await?;
        commit.assert_definition(&table.metadata);
    }
    let reference =
        SnapshotReference::new(snapshot(table, &wanted.version)?.snapshot_id(), retention);
    if old != Some(&reference) {
        commit.assert_reference(name, old.map(|old| old.snapshot_id));
        commit.updates.push(TableUpdate::SetSnapshotRef { ref_name: name.clone(), reference });
    }
    Ok(commit)
}

/// Plans the removal of a tag or branch.
pub(super) fn remove(
    table: &Table,
    kind: ReferenceKind,
    name: &str,
    if_exists: bool,
) -> Result<Commit> {
    let mut commit = Commit::default();
    if let Some(old) = find(table, kind, name, !if_exists)? {
        commit.assert_reference(name, Some(old.snapshot_id));
        commit.updates.push(TableUpdate::RemoveSnapshotRef { ref_name: name.to_owned() });
    }
    Ok(commit)
}

/// Plans a move of `branch` that loses none of its changes. It does nothing if the branch already has the version.
pub(super) async fn fast_forward(table: &Table, branch: &str, version: &Version) -> Result<Commit> {
    table.check_branch(branch)?;
    let (target, table) = (snapshot(table, version)?, table.on_branch(branch));
    let (id, head) = (target.snapshot_id(), table.head_id());
    if head.is_some_and(|head| ancestor_ids(&table.metadata, head).any(|it| it == id)) {
        return Ok(Commit::default());
    }
    if commits_ahead(&table.metadata, id, head).is_none() {
        return Err(ErrorKind::Conflict.error(format!(
            "the branch {branch:?} of {} has changes that are not in the history of snapshot {id}, \
             and a fast-forward would lose them; start again with CREATE OR REPLACE BRANCH, or \
             copy the rows with MERGE",
            table.name
        )));
    }
    move_head(&table, &target).await
}

/// Plans a rollback. The schema stays as it is.
pub(super) async fn roll_back(
    table: &Table,
    version: &Version,
    only_to_ancestor: bool,
) -> Result<Commit> {
    let metadata = &table.metadata;
    let target = snapshot(table, version)?;
    let (id, current) = (target.snapshot_id(), metadata.current_snapshot_id());
    if current == Some(id) {
        return Ok(Commit::default());
    }
    let is_ancestor = current.is_some_and(|current| {
        let mut ancestors = ancestors_of(metadata, current).take(metadata.snapshots().len());
        ancestors.any(|ancestor| ancestor.snapshot_id() == id)
    });
    if only_to_ancestor && !is_ancestor {
        return Err(ErrorKind::InvalidInput.error(format!(
            "snapshot {id} is not an ancestor of the current one; use set_current_snapshot"
        )));
    }
    move_head(table, &target).await
}

async fn move_head(table: &Table, target: &SnapshotRef) -> Result<Commit> {
    check_as_head(table, target).await?;
    let (mut commit, branch) = (Commit::default(), table.branch());
    let reference = table.moved_branch(branch, target.snapshot_id());
    commit.assert_reference(branch, table.head_id());
    commit.assert_definition(&table.metadata);
    commit.updates.push(TableUpdate::SetSnapshotRef { ref_name: branch.into(), reference });
    Ok(commit)
}

/// Checks that a snapshot can become the head of a branch.
async fn check_as_head(table: &Table, target: &SnapshotRef) -> Result<()> {
    let (id, metadata) = (target.snapshot_id(), &table.metadata);
    if metadata.current_snapshot_id() == Some(id) {
        return Ok(());
    }
    check_readable(table, target).await?;
    if !metadata.properties().contains_key(NAME_MAPPING_PROPERTY)
        && imported::would_return(table, target).await?
    {
        return Err(ErrorKind::InvalidInput.error(format!(
            "snapshot {id} has files without field IDs; set the table property \
             {NAME_MAPPING_PROPERTY} first"
        )));
    }
    Ok(())
}

fn find<'a>(
    table: &'a Table,
    kind: ReferenceKind,
    name: &str,
    is_required: bool,
) -> Result<Option<&'a SnapshotReference>> {
    let found = table.refs.get(name);
    let is_branch = name == MAIN_BRANCH || found.is_some_and(SnapshotReference::is_branch);
    let problem = match kind {
        ReferenceKind::Tag if is_branch => "is a branch, not a tag",
        ReferenceKind::Branch if name == MAIN_BRANCH => {
            "is the table itself; move it with FAST FORWARD or ROLLBACK"
        }
        ReferenceKind::Branch if found.is_some() && !is_branch => "is a tag, not a branch",
        _ if is_required && found.is_none() => {
            return Err(ErrorKind::NotFound.error(format!(
                "{} has no {} {name:?}; \"{}$refs\" lists its tags and branches",
                table.name,
                kind.noun(),
                table.name.table
            )));
        }
        _ => return Ok(found),
    };
    Err(ErrorKind::InvalidInput.error(format!("{name:?} {problem}")))
}

fn snapshot(table: &Table, version: &Version) -> Result<SnapshotRef> {
    version.resolve(table)?.0.ok_or_else(|| {
        ErrorKind::InvalidInput
            .error(format!("{} has no snapshot yet; write rows first", table.name))
    })
}

/// The snapshot's files will be read in the current schema, which may have dropped or replaced what they need.
pub(crate) async fn check_readable(table: &Table, snapshot: &SnapshotRef) -> Result<()> {
    let (current, own) = (table.metadata.current_schema(), snapshot.schema(&table.metadata)?);
    let mut needed = guards::needed_fields(table, snapshot).await?;
    needed.extend(guards::listed_sources(table, snapshot).await?);
    let dropped = needed.into_iter().find(|id| current.field_by_id(*id).is_none());
    let mut column = match dropped {
        Some(id) => Some(own.name_by_field_id(id).unwrap_or_default().to_owned()),
        None => guards::unreadable(own.as_struct().fields(), current.as_struct().fields()),
    };
    let is_newly_named =
        |it: &&NestedFieldRef| own.field_by_id(it.id).is_none_or(|old| old.name != it.name);
    let newly_named = current.field_id_to_fields().values().filter(is_newly_named);
    let named: Vec<_> = newly_named.map(|field| (field.id, field.name.clone())).collect();
    let mut names = name_mapping::reused_names(&table.metadata, current, &named)?;
    names.extend(scan::doubtful_names(&table.metadata, snapshot, current));
    column = column.or_else(|| scan::replaced_column(table, snapshot, current));
    column = column.or_else(|| replacements::column_since(&table.metadata, snapshot, &own));
    if column.is_none() && !names.is_empty() {
        let tasks = scan::plan_files(table, snapshot, &[]).await?;
        let latest = table.metadata.current_snapshot().map(AsRef::as_ref);
        column = scan::name_in_removed_files(table, tasks, names, latest).await?;
    }
    let Some(column) = column else { return Ok(()) };
    let id = snapshot.snapshot_id();
    Err(ErrorKind::InvalidInput.error(format!(
        "the column \"{column}\" has changed since snapshot {id}, whose files cannot be read in the \
         current schema; use CREATE OR REPLACE TABLE t AS SELECT * FROM t VERSION AS OF {id}"
    )))
}
