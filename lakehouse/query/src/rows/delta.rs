//! The rows that each commit between two snapshots deleted and inserted, oldest commit first.
//! Applying them in order to the table at `since` gives the table at `until`.

pub(super) mod times;

use std::sync::Arc;

use iceberg::spec::{Operation, SchemaRef, SnapshotRef, TableMetadata};
use serde::{Deserialize, Serialize};

use super::cursor::{Change, Cursor, Place, check_repeated};
use super::page::{CHANGE_COLUMNS, Page, PageBuilder};
use super::reader::{Part, Reader};
use super::{PageRequest, changes, columns, unchanged};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::{Table, TableName};
use crate::scan;
use crate::service::Query;

/// Larger than that of `rows`, because each page compares its commits' lists of files again.
const LIMIT_DEFAULT: usize = 10_000;
/// A page ends after this many commits, even if they changed no row.
const PAGE_COMMITS_MAX: usize = 256;
/// As `since`, it asks for the rows of `until` without their history.
const NO_SNAPSHOT: i64 = -1;

/// What a cursor of `delta` holds besides `until`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Continuation {
    since: Option<i64>,
    /// The snapshot that `commit` is compared with.
    base: Option<i64>,
    commit: i64,
    place: Option<Place>,
}

/// The commits that remain to be returned.
struct History {
    base: Option<SnapshotRef>,
    /// Oldest first. The first is compared with `base`, or with an empty table.
    commits: Vec<SnapshotRef>,
    schema: SchemaRef,
    /// Whether the only commit is an append whose parent has expired. Its manifests tell which files it added.
    lacks_parent: bool,
}

/// A page of changes.
pub(crate) async fn delta(
    query: &Arc<Query>,
    name: &TableName,
    request: PageRequest,
) -> Result<Page> {
    if request.columns.is_some() || request.filter.is_some() {
        let message = "delta returns all columns and rows; omit `columns` and `filter`";
        return Err(ErrorKind::InvalidInput.error(message));
    }
    let cursor = request.cursor.as_deref().map(Cursor::<Continuation>::decode).transpose()?;
    let (table, history) = super::load(query, name, |table| match &cursor {
        Some(cursor) => resume(&table.metadata, cursor),
        None => begin(table, &request)?.checked(&table.metadata),
    })
    .await?;
    let until = history.commits.last().or(history.base.as_ref());
    let until_id = until.map(|snapshot| snapshot.snapshot_id());
    let (since, start) = match cursor {
        Some(Cursor { state, .. }) => (state.since, state.place),
        None => (request.since, None),
    };
    check_repeated("since", &request.since, &since)?;
    check_repeated("until", &request.until, &until_id)?;

    let reader = Reader::new(query, table.clone(), history.schema.clone())?;
    let limit = request.limit.unwrap_or(LIMIT_DEFAULT);
    let mut page = PageBuilder::new(&reader, &CHANGE_COLUMNS, limit)?;
    let stop = fill(&mut page, &reader, &history, start).await?;
    let next = stop.zip(until).map(|((index, place), until)| {
        let base = history.before(index).map(|snapshot| snapshot.snapshot_id());
        let commit = history.commits[index].snapshot_id();
        let state = Continuation { since, base, commit, place };
        Cursor::new(&table.metadata, until, &history.schema, state).encode()
    });
    Ok(page.finish(until_id, next.transpose()?))
}

/// Returns the index of the commit at which the page ended, and the place within it.
async fn fill(
    page: &mut PageBuilder<'_>,
    reader: &Reader,
    history: &History,
    mut start: Option<Place>,
) -> Result<Option<(usize, Option<Place>)>> {
    let mut previous_files = None;
    for (index, commit) in history.commits.iter().enumerate() {
        if page.is_full() || index == PAGE_COMMITS_MAX {
            return Ok(Some((index, None)));
        }
        let (start, planned) = (start.take(), previous_files.take());
        let before = match (history.before(index), planned) {
            (None, _) => Vec::new(),
            // The Iceberg specification defines `replace` as a commit that changes no row.
            _ if commit.summary().operation == Operation::Replace => continue,
            (_, Some(files)) => files,
            (Some(parent), None) => reader.plan(parent).await?,
        };
        let mut after = reader.plan(commit).await?;
        if history.lacks_parent {
            after.retain(|task| task.data.entry.snapshot_id() == Some(commit.snapshot_id()));
        }
        let mut parts = changes::between(&before, &after)?;
        check_names(reader, history, index, &parts).await?;
        unchanged::exclude(reader, &mut parts).await?;
        if let Some(place) = page.fill(&parts, start.as_ref(), Some(commit.snapshot_id())).await? {
            return Ok(Some((index, Some(place))));
        }
        previous_files = Some(after);
    }
    Ok(None)
}

/// Fails if a commit's rows are in files without field IDs, under a name that may mean another column by now.
async fn check_names(
    reader: &Reader,
    history: &History,
    index: usize,
    parts: &[Part],
) -> Result<()> {
    let (table, until) = (&reader.table, history.commits.last().map(AsRef::as_ref));
    let sides =
        [(Change::Delete, history.before(index)), (Change::Insert, history.commits.get(index))];
    for (change, snapshot) in sides {
        let Some(snapshot) = snapshot else { continue };
        let names = scan::doubtful_names(&table.metadata, snapshot, &history.schema);
        if names.is_empty() {
            continue;
        }
        let changed = parts.iter().filter(|part| part.change == change);
        let tasks = changed.map(|part| part.task.clone()).collect();
        if let Some(name) = scan::name_in_removed_files(table, tasks, names, until).await? {
            return Err(ErrorKind::Gone.error(format!(
                "snapshot {} has imported files with the name {name}, which has belonged to several \
                 columns; read the table again with `rows`, and continue from its snapshot_id",
                snapshot.snapshot_id()
            )));
        }
    }
    Ok(())
}

fn begin(table: &Table, request: &PageRequest) -> Result<History> {
    let metadata = &table.metadata;
    let Some(id) = request.until else {
        let schema = metadata.current_schema().clone();
        return History::new(metadata, request.since, table.head(), schema);
    };
    let until = metadata.snapshot_by_id(id).ok_or_else(|| {
        ErrorKind::NotFound
            .error(format!("the table has no snapshot {id}; omit `until` to read to the latest"))
    })?;
    History::up_to(metadata, request.since, until, until.schema(metadata)?)
}

fn resume(metadata: &TableMetadata, cursor: &Cursor<Continuation>) -> Result<History> {
    let (until, schema) = cursor.resolve(metadata)?;
    let history =
        History::up_to(metadata, cursor.state.base.or(cursor.state.since), &until, schema)?;
    let commit = cursor.state.commit;
    if history.commits.first().is_none_or(|first| first.snapshot_id() != commit) {
        return Err(ErrorKind::Gone.error(format!(
            "the cursor's snapshot {commit} has expired; start again without the cursor"
        )));
    }
    Ok(history)
}

impl History {
    /// Like `new`, but also allows the two requests that need no snapshot other than `until`.
    fn up_to(
        metadata: &TableMetadata,
        since: Option<i64>,
        until: &SnapshotRef,
        schema: SchemaRef,
    ) -> Result<Self> {
        let lacks_parent = since == until.parent_snapshot_id()
            && since.is_some_and(|id| metadata.snapshot_by_id(id).is_none())
            && until.summary().operation == Operation::Append;
        if lacks_parent || since == Some(NO_SNAPSHOT) {
            return Ok(Self { base: None, commits: vec![until.clone()], schema, lacks_parent });
        }
        Self::new(metadata, since, Some(until), schema)
    }

    /// Follows parents from `until` to `since`, or to the oldest one that the table retains.
    fn new(
        metadata: &TableMetadata,
        since: Option<i64>,
        until: Option<&SnapshotRef>,
        schema: SchemaRef,
    ) -> Result<Self> {
        let ancestors = std::iter::successors(until, |snapshot| {
            metadata.snapshot_by_id(snapshot.parent_snapshot_id()?)
        });
        // A fast-forward abandons the compactions since its branch began. Each has the rows of its parent.
        let same_rows = std::iter::successors(since, |id| {
            let snapshot = metadata.snapshot_by_id(*id)?;
            snapshot
                .parent_snapshot_id()
                .filter(|_| snapshot.summary().operation == Operation::Replace)
        });
        let same_rows: Vec<i64> = same_rows.take(metadata.snapshots().len()).collect();
        let (mut base, mut commits) = (None, Vec::new());
        // The bound ends the walk in damaged metadata whose parents form a cycle.
        for snapshot in ancestors.take(metadata.snapshots().len()) {
            if same_rows.contains(&snapshot.snapshot_id()) {
                base = Some(snapshot.clone());
                break;
            }
            commits.push(snapshot.clone());
        }
        if let (Some(since), None) = (since, &base) {
            return Err(ErrorKind::Gone.error(format!(
                "snapshot {since} has expired or is not an ancestor of the last snapshot requested; \
                 read the table again with `rows`, and continue from its snapshot_id"
            )));
        }
        commits.reverse();
        Ok(Self { base, commits, schema, lacks_parent: false })
    }

    /// Fails if the client's rows have a column that no change of rows can bring up to date.
    fn checked(self, metadata: &TableMetadata) -> Result<Self> {
        let Self { base, commits, schema, .. } = &self;
        let schema_of = |snapshot: &SnapshotRef| metadata.schema_by_id(snapshot.schema_id()?);
        // A client that starts again gets the latest snapshot, so that one is never refused.
        if let Some(base) = base.as_ref().filter(|_| !commits.is_empty())
            && let Some(column) = schema_of(base).and_then(|old| columns::replaced(old, schema))
        {
            return Err(ErrorKind::Gone.error(format!(
                "the column {column} has been replaced since snapshot {}, which changes every row; \
                 read the table again with `rows`, and continue from its snapshot_id",
                base.snapshot_id()
            )));
        }
        Ok(self)
    }

    fn before(&self, index: usize) -> Option<&SnapshotRef> {
        self.commits[..index].last().or(self.base.as_ref())
    }
}
