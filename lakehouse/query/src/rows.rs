//! A table's rows and changes, one page at a time.
//! Rows are ordered by file and position, which never change within a snapshot. So a cursor only
//! has to name a place in that order, and any process can continue from it.

mod changes;
mod columns;
mod cursor;
mod delta;
mod page;
mod reader;
mod unchanged;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use self::cursor::{Cursor, Place};
pub(crate) use self::delta::delta;
pub(crate) use self::delta::times::{TimesRequest, times};
pub(crate) use self::page::Page;
use self::page::PageBuilder;
use self::reader::{Part, Reader};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::{Access, Freshness, Table, TableName};
use crate::service::Query;

const LIMIT_DEFAULT: usize = 1000;

/// The parameters of a request for rows or for changes.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PageRequest {
    /// Column names, separated by commas, and optionally in double quotes.
    columns: Option<String>,
    /// A SQL condition.
    filter: Option<String>,
    /// The snapshot that the client has. Without it, the client has no rows.
    since: Option<i64>,
    /// The last commit to return. The default is the current snapshot.
    until: Option<i64>,
    limit: Option<usize>,
    cursor: Option<String>,
    /// An option of the response's format.
    #[serde(rename = "escape_formulas")]
    _escape_formulas: Option<bool>,
}

/// What a cursor of `rows` holds besides its snapshot.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Continuation {
    columns: Option<String>,
    filter: Option<String>,
    place: Place,
}

/// A page of the current snapshot, or of the cursor's.
pub(crate) async fn rows(
    query: &Arc<Query>,
    name: &TableName,
    request: PageRequest,
) -> Result<Page> {
    if request.since.or(request.until).is_some() {
        return Err(ErrorKind::InvalidInput.error("`since` and `until` belong to the route delta"));
    }
    let cursor = request.cursor.as_deref().map(Cursor::<Continuation>::decode).transpose()?;
    let (table, (snapshot, schema)) = load(query, name, |table| match &cursor {
        Some(cursor) => {
            cursor.resolve(&table.metadata).map(|(snapshot, schema)| (Some(snapshot), schema))
        }
        None => Ok((table.head().cloned(), table.metadata.current_schema().clone())),
    })
    .await?;
    let (columns, filter, start) = match cursor {
        Some(Cursor { state, .. }) => {
            cursor::check_repeated("columns", &request.columns, &state.columns)?;
            cursor::check_repeated("filter", &request.filter, &state.filter)?;
            (state.columns, state.filter, Some(state.place))
        }
        None => (request.columns, request.filter, None),
    };

    let mut reader = Reader::new(query, table.clone(), schema.clone())?;
    if let Some(text) = &filter {
        reader.restrict(text)?;
    }
    if let Some(names) = &columns {
        reader.select(names)?;
    }
    let mut page = PageBuilder::new(&reader, &[], request.limit.unwrap_or(LIMIT_DEFAULT))?;
    let Some(snapshot) = snapshot else { return Ok(page.finish(None, None)) };

    let tasks = reader.plan(&snapshot).await?;
    let parts = Part::in_order(tasks.into_iter().map(Part::inserted).collect());
    let next = page.fill(&parts, start.as_ref(), None).await?.map(|place| {
        let state = Continuation { columns, filter, place };
        Cursor::new(&table.metadata, &snapshot, &schema, state).encode()
    });
    Ok(page.finish(Some(snapshot.snapshot_id()), next.transpose()?))
}

/// Loads a table and finds snapshots in it. A client may have learned of a snapshot from another
/// process, so a cached table that lacks it is revalidated before the request is refused.
async fn load<T>(
    query: &Query,
    name: &TableName,
    find: impl Fn(&Table) -> Result<T>,
) -> Result<(Arc<Table>, T)> {
    query.permit(Access::Read)?;
    let (name, branch) = &query.service.lakehouse.split_branch(&query.caller, name).await?;
    let table = query.load(name, Access::Read).await?;
    if let Ok(table) = table.on_existing_branch(branch.as_deref())
        && let Ok(found) = find(&table)
    {
        return Ok((table, found));
    }
    let lakehouse = &query.service.lakehouse;
    let table = lakehouse.load(&query.caller, name, Access::Read, Freshness::Revalidate).await?;
    let table = table.on_existing_branch(branch.as_deref())?;
    let found = find(&table)?;
    Ok((table, found))
}
