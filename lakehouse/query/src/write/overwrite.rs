//! `INSERT OVERWRITE` and `TRUNCATE`. They remove whole files from whichever snapshot their commit is based on, so
//! other writers do not make them start again. Only a file of an earlier partition spec may lose just some rows.

use std::sync::Arc;

use datafusion::common::ScalarValue;
use futures::TryStreamExt;
use iceberg::spec::{Operation, Transform};
use roaring::RoaringTreemap;

use super::Plan;
use super::columns::Columns;
use super::data::{Order, write_rows};
use super::deletes::delete_rows;
use super::memory::Allowance;
use super::partitions::Partitions;
use super::removal::{Extent, Removal};
use super::replaced::ReplacedPartitions;
use super::snapshot::Changes;
use super::uncommitted::Uncommitted;
use crate::error::{QueryError, Result};
use crate::lakehouse::Table;
use crate::scan::{FileTask, TableScan, Version, current_files};
use crate::service::Query;

/// What new rows replace.
pub(crate) enum Scope {
    /// All rows.
    Table,
    /// The partitions in which the identity fields at these indexes of the current spec have these values.
    Values(Vec<(usize, ScalarValue)>),
    /// The partitions that get new rows.
    Written,
}

/// Gives the scope, for the state of the table that the statement runs on.
pub(crate) type ScopeIn<'a> = &'a (dyn Fn(&Table) -> Result<Scope> + Send + Sync);

/// The removal of all rows, which are counted when it is committed.
pub(crate) fn truncate() -> Changes {
    let removed = Removal { extent: Extent::Everything, ..Removal::default() };
    Changes { operation: Operation::Delete, rows: 0, added: Vec::new(), removed }
}

/// The rows of the current snapshot. Only the files that have deletes are read.
pub(crate) async fn count_rows(query: &Arc<Query>, table: &Arc<Table>) -> Result<u64> {
    let (with_deletes, without): (Vec<_>, Vec<_>) =
        current_files(table, &[]).await?.into_iter().partition(|task| !task.deletes.is_empty());
    let scan = TableScan::new(query, table.clone(), &Version::Current)?;
    let read: u64 = scan.count_rows(&query.session(), &with_deletes).await?.values().sum();
    Ok(read + without.iter().map(|task| task.data.entry.record_count()).sum::<u64>())
}

/// Writes the files of an overwrite.
pub(crate) async fn replace(
    query: &Arc<Query>,
    table: &Arc<Table>,
    rows: Plan<'_>,
    scope: Scope,
    uncommitted: &mut Uncommitted,
) -> Result<Changes> {
    let rows = rows(table.clone()).await?.map_err(QueryError::from);
    let data = write_rows(query, table, rows, Order::Arbitrary, uncommitted).await?;
    let (operation, rows) = (Operation::Overwrite, data.rows());
    let mut partitions = match scope {
        Scope::Table => return Ok(Changes { operation, rows, added: vec![data], ..truncate() }),
        Scope::Values(values) => {
            let (indexes, values): (Vec<_>, Vec<_>) = values.into_iter().unzip();
            let mut partitions = ReplacedPartitions::new(table, indexes.into_iter());
            partitions.insert_values(&values)?;
            partitions
        }
        Scope::Written => {
            let fields = table.metadata.default_partition_spec().fields();
            let indexes = (0..fields.len()).filter(|&at| fields[at].transform != Transform::Void);
            let mut partitions = ReplacedPartitions::new(table, indexes);
            for (file, _) in &data.files {
                partitions.insert(file.partition())?;
            }
            partitions
        }
    };
    partitions.mixed = partitions.find(table).await?.mixed;
    let mut memory = Allowance::new(query, "deleted positions");
    let mut deleted = Vec::new();
    for task in &partitions.mixed {
        let positions = positions_in(query, table, task, &partitions).await?;
        memory.grow(2 * positions.serialized_size())?;
        if !positions.is_empty() {
            deleted.push((task.clone(), positions));
        }
    }
    let (deletes, mut removed) = delete_rows(query, table, deleted, uncommitted).await?;
    removed.extent = Extent::Partitions(partitions);
    Ok(Changes { operation, rows, added: vec![data, deletes], removed })
}

/// The rows of a file that the current spec would put into one of the `replaced` partitions.
async fn positions_in(
    query: &Arc<Query>,
    table: &Arc<Table>,
    task: &FileTask,
    replaced: &ReplacedPartitions,
) -> Result<RoaringTreemap> {
    let mut columns = Columns::new(table.metadata.current_schema().clone());
    let schema = columns.file_schema()?;
    let scan = TableScan::new(query, table.clone(), &Version::Current)?;
    let all = Vec::from_iter(0..schema.fields().len());
    let mut rows = scan.read_file(&query.session(), task, &all)?;
    let mut partitions =
        Partitions::new(table.metadata.clone(), Allowance::new(query, "partitions"));
    // By the number of the partition. Numbers are assigned in order of appearance.
    let mut is_replaced = Vec::new();
    let mut found = RoaringTreemap::new();
    while let Some((batch, positions)) = rows.next().await? {
        let numbers = partitions.assign(&columns.fit(batch, &schema)?)?;
        for (number, position) in numbers.into_iter().zip(positions.values()) {
            if number == is_replaced.len() {
                is_replaced.push(replaced.contains(&partitions.value(number))?);
            }
            if is_replaced[number] {
                found.insert(position.cast_unsigned());
            }
        }
    }
    Ok(found)
}
