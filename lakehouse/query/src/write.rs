//! Changes to tables: appends, overwrites, row-level changes, compaction, snapshot expiry, creation and alteration.
//! A statement writes its files, then commits one snapshot that asserts the snapshot it was based on.
//! The functions load the table themselves and bypass the table cache's TTL. They may be dropped at any point.

mod alter;
mod arrow58;
mod branches;
mod cast;
mod columns;
mod commit;
mod compaction;
mod conflicts;
mod creation;
mod data;
mod defaults;
mod definition;
mod deletes;
mod deletion_vectors;
mod delivery;
mod encoder;
pub(crate) mod export;
mod fields;
mod files;
mod idempotency;
mod manifest_file;
mod manifests;
mod memory;
mod merge;
mod metrics;
mod optimize;
mod overwrite;
mod parquet_format;
mod partition_spec;
mod partitions;
mod properties;
mod removal;
mod repair;
mod replace;
mod replaced;
mod retention;
mod retries;
mod rounding;
mod schema;
mod snapshot;
mod statistics;
pub(crate) mod transaction;
mod turns;
mod uncommitted;
mod upload;
mod vacuum;

use std::sync::Arc;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::execution::SendableRecordBatchStream;

use futures::future::BoxFuture;
use iceberg::spec::{FormatVersion, Transform};
use nilas_base::HashMap;

pub(crate) use self::alter::settings::is_internal_property;
pub(crate) use self::alter::{
    Alteration, ColumnChange, Existing, PartitionChange, Position, Reference, ReferenceKind,
};
pub(crate) use self::alter::{alter_table, rename_table};
pub(crate) use self::cast::parse_uuids;
pub(crate) use self::columns::is_row;
pub(crate) use self::columns::{assign, assign_to, cast, default_value};
use self::commit::{Statement, Work};
pub(crate) use self::compaction::{
    Compacted, FileCounts, Unasked, compact_all, compact_due, file_counts, is_automatic, optimize,
};
pub(crate) use self::creation::{create_empty, create_filled, create_table, create_with_rows};
pub(crate) use self::defaults::default_literal;
pub(crate) use self::definition::Layout;
pub(crate) use self::fields::{DEPTH_MAX, too_deep};
pub(crate) use self::memory::reservation;
pub(crate) use self::optimize::{Choose, Compaction, is_small};
pub(crate) use self::overwrite::{Scope, ScopeIn};
pub(crate) use self::partition_spec::{PartitionTerm, default_name};
pub(crate) use self::replace::Content;
pub(crate) use self::replace::create_or_replace;
pub(crate) use self::schema::{field_type, struct_fields};
pub(crate) use self::statistics::{IndexBlob, remove_indexes, store_index, update_metadata};
pub(crate) use self::vacuum::{Upkeep, expire, preview_vacuum, purge_table, reclaim, vacuum};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::{Access, Freshness, Table, TableName};
use crate::scan::Reads;
use crate::service::Query;

/// What a write did.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriteResult {
    /// The rows that were written, changed or compacted. For `VACUUM`, the files that were deleted.
    pub rows: u64,
    /// The new snapshot. A write that changes nothing and has no idempotency key creates none.
    pub snapshot_id: Option<i64>,
    /// Whether this is the result of an earlier request with the same idempotency key.
    pub replayed: bool,
}

/// The table that a request writes to.
pub(crate) struct Target<'a> {
    /// The request's caller, limits and idempotency key.
    pub query: &'a Arc<Query>,
    /// The table.
    pub name: &'a TableName,
    /// The branch, if the request names one.
    pub branch: Option<&'a str>,
    /// A digest of the request, which tells a repeat from another use of its idempotency key.
    pub digest: [u8; 32],
}

impl Target<'_> {
    /// [`load`], on the branch.
    pub(crate) async fn load(&self) -> Result<Arc<Table>> {
        branches::open(load(self.query, self.name).await?, self.branch).await
    }
}

/// Produces the rows to write, given the state of the table that the commit is based on.
pub(crate) type Plan<'a> =
    &'a (dyn Fn(Arc<Table>) -> BoxFuture<'a, Result<SendableRecordBatchStream>> + Send + Sync);

/// A table to create.
pub(crate) struct TableDefinition {
    /// The columns. A field that is not nullable becomes a required column.
    pub schema: SchemaRef,
    /// The source column and transform of each partition field.
    pub partitioning: Vec<(String, Transform)>,
    /// Iceberg table properties, including `format-version`.
    pub properties: HashMap<String, String>,
}

/// Appends rows in one commit. `rows` is called once, unless the request is a repeat.
///
/// Columns are matched by exact name, and absent ones get their write default or null.
/// A value that its column cannot hold without loss is an error.
pub(crate) async fn append(target: &Target<'_>, rows: Plan<'_>) -> Result<WriteResult> {
    let mut statement = Statement::new(target);
    let result = Box::pin(statement.append(rows)).await;
    statement.finish(result).await
}

/// Deletes and inserts rows in one commit. `rows` is called again if another commit changes its `reads`.
///
/// Its columns are `_file` and `_pos` (the row to delete, or null), `_insert` (whether to insert
/// the remaining columns as a row), the table's columns and, optionally, the ID that a row keeps.
/// A position that occurs twice is an error.
pub(crate) async fn change(
    target: &Target<'_>,
    rows: Plan<'_>,
    reads: &Reads,
) -> Result<WriteResult> {
    run(target, Work::Change(rows), reads).await
}

/// Replaces the rows in `scope` in one commit. `rows` is called as by [`change`], and has the columns of [`append`].
pub(crate) async fn overwrite<'a>(
    target: &Target<'_>,
    rows: Plan<'a>,
    scope: ScopeIn<'a>,
    reads: &Reads,
) -> Result<WriteResult> {
    run(target, Work::Overwrite(rows, scope), reads).await
}

/// Removes all rows.
pub(crate) async fn truncate(target: &Target<'_>) -> Result<WriteResult> {
    run(target, Work::Truncate, &Reads::default()).await
}

/// Compacts the files that `choose` selects, and merges all delete files and manifests.
pub(crate) async fn compact(target: &Target<'_>, choose: Choose<'_>) -> Result<WriteResult> {
    run(target, Work::Compact(choose), &Reads::default()).await
}

async fn run(target: &Target<'_>, work: Work<'_>, reads: &Reads) -> Result<WriteResult> {
    let mut statement = Statement::new(target);
    let result = Box::pin(statement.rerun(work, reads)).await;
    statement.finish(result).await
}

/// Loads the catalog's current state of a table. A cached one could make a `DELETE` miss rows.
pub(crate) async fn load(query: &Query, name: &TableName) -> Result<Arc<Table>> {
    query.permit(Access::Write)?;
    let lakehouse = &query.service.lakehouse;
    let table = lakehouse.load(&query.caller, name, Access::Write, Freshness::Revalidate).await?;
    if table.metadata.table_properties().encryption_key_id()?.is_some() {
        let message = format!("{name} uses table encryption, which is not supported");
        return Err(ErrorKind::Unsupported.error(message));
    }
    Ok(table)
}

/// Loads a table again on the same branch, and fails if its name now belongs to another table.
pub(crate) async fn reload(query: &Query, earlier: &Table) -> Result<Arc<Table>> {
    let table = load(query, &earlier.name).await?;
    if table.metadata.uuid() != earlier.metadata.uuid() {
        let name = &table.name;
        let message = format!("{name} was dropped and created again during the statement");
        return Err(ErrorKind::Conflict.error(message));
    }
    if earlier.head_id().is_none() {
        // The branch gets its first snapshot, so it need not exist.
        return Ok(Arc::new(table.on_branch(earlier.branch())));
    }
    branches::open(table, Some(earlier.branch())).await
}

/// Version 1 has no delete files. `who_needs` starts the error's message.
fn require_delete_files(table: &Table, who_needs: &str) -> Result<()> {
    if table.format_version > FormatVersion::V1 {
        return Ok(());
    }
    Err(ErrorKind::Unsupported.error(format!(
        "{who_needs} format version 2 or 3, but {0} has format version 1; upgrade it with \
         ALTER TABLE {0} SET TBLPROPERTIES ('format-version' = 2)",
        table.name
    )))
}

/// Bytes from the system's random source.
fn random<const N: usize>() -> Result<[u8; N]> {
    nilas_base::random_bytes()
        .map_err(|error| ErrorKind::Internal.error(format!("cannot get random bytes: {error}")))
}

/// A random UUID, for the name of a file.
fn random_uuid() -> Result<uuid::Uuid> {
    Ok(uuid::Builder::from_random_bytes(random()?).into_uuid())
}
