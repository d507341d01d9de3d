//! Copies the live rows of some data files into new ones, with their lineage and in the table's sort order.
//! Without a sort order, the rows stay in the order of the files. No result is returned unless its row count is right.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::catalog::TableProvider;
use datafusion::physical_plan::execute_stream;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, future};
use iceberg::spec::DataContentType;
use roaring::RoaringTreemap;

use super::plan::Group;
use super::{Pace, sort};
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::Table;
use crate::scan::{FileTask, TableScan, Version};
use crate::service::Query;
use crate::write::data::{Order, fill, fill_partition};
use crate::write::deletes::write_positions;
use crate::write::files::{FileSink, NewFiles};
use crate::write::parquet_format::ParquetFormat;
use crate::write::repair;
use crate::write::uncommitted::Uncommitted;

const FOOTERS_IN_FLIGHT_MAX: usize = 16;

/// Writes the files that replace a group.
pub(crate) async fn rewrite(
    query: &Arc<Query>,
    table: &Arc<Table>,
    group: &Group,
    pace: &Pace,
    uncommitted: &mut Uncommitted,
) -> Result<NewFiles> {
    let tasks = &group.tasks;
    let scan = TableScan::new(query, table.clone(), &Version::Current)?;
    let rows = pace.apply(read(query, scan.clone(), tasks).await?);
    // The scan opens one file at a time, which for small files would be one origin request after another.
    for tasks in tasks.chunks(FOOTERS_IN_FLIGHT_MAX) {
        let loads: Vec<_> =
            tasks.iter().map(|task| table.tagged_footer(&task.data.entry)).collect();
        let _reported_by_the_scan = future::join_all(loads).await;
        pace.give_way().await;
    }
    let expected = live_rows(query, scan, tasks).await?;
    let mut format = ParquetFormat::moved_rows(table)?;
    let rows = pace.apply(sort::sorted(query, table, rows, &mut format)?);
    let is_one_partition = tasks.iter().all(|task| {
        repair::keeps_partition(table, &task.data)
            && task.data.entry.data_file().partition()
                == tasks[0].data.entry.data_file().partition()
    });
    let order = if is_one_partition { Order::Clustered } else { Order::Arbitrary };
    let sink = FileSink::new(query, table, format, uncommitted)?;
    let files = match &group.placement {
        Some(placement) => fill_partition(rows, placement, sink).await?,
        None => fill(query, table, rows, order, sink).await?,
    };
    if files.rows() != expected {
        return Err(ErrorKind::Internal.error(format!(
            "compaction read {} rows where the manifests and delete files of {} leave {expected}; \
             these files were not replaced",
            files.rows(),
            table.name
        )));
    }
    Ok(files)
}

async fn read(
    query: &Query,
    scan: TableScan,
    tasks: &[FileTask],
) -> Result<BoxStream<'static, Result<RecordBatch>>> {
    let mut session = query.session();
    // Several partitions would interleave the files.
    session.config_mut().options_mut().execution.target_partitions = 1;
    let columns = scan.columns().fields().len();
    let scan = scan.with_files(tasks.to_vec()).with_lineage();
    // Without the rows' old files and positions.
    let moved: Vec<usize> =
        (0..columns).chain(columns + 2..scan.columns().fields().len()).collect();
    let plan = scan.scan(&session, Some(&moved), &[], None).await?;
    Ok(execute_stream(plan, session.task_ctx())?.map_err(QueryError::from).boxed())
}

/// The manifests' row counts less the deleted positions. Only files with equality deletes have to be scanned.
async fn live_rows(query: &Query, scan: TableScan, tasks: &[FileTask]) -> Result<u64> {
    let (scanned, counted): (Vec<_>, Vec<_>) = tasks.iter().cloned().partition(|task| {
        task.deletes.iter().any(|it| it.entry.content_type() == DataContentType::EqualityDeletes)
    });
    let session = query.session();
    let deleted = scan.deleted_positions(&session, &counted).await?;
    let mut rows: u64 = scan.count_rows(&session, &scanned).await?.values().sum();
    for task in &counted {
        let listed = task.data.entry.record_count();
        let end = u32::try_from(listed).unwrap_or(u32::MAX);
        rows += listed - deleted.get(task.location()).map_or(0, |it| it.range_cardinality(..end));
    }
    Ok(rows)
}

/// Writes one delete file for each of `tasks`, which have only position deletes.
pub(super) async fn merge_deletes(
    query: &Arc<Query>,
    table: &Arc<Table>,
    tasks: &[FileTask],
    uncommitted: &mut Uncommitted,
) -> Result<NewFiles> {
    let scan = TableScan::new(query, table.clone(), &Version::Current)?;
    let mut deleted = scan.deleted_positions(&query.session(), tasks).await?;
    let mut files = Vec::new();
    for task in tasks {
        if let Some(positions) = deleted.remove(task.location()) {
            files.push((task.data.clone(), RoaringTreemap::from_bitmaps([(0, positions)])));
        }
    }
    write_positions(query, table, files, uncommitted).await
}
