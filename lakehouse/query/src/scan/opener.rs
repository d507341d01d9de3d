//! Reads one data file, or a byte range of it, row group by row group.
//! The scan's columns and predicate are rewritten to the file's schema. Deleted rows, and those that
//! the row filter drops, are removed before the columns are unpacked and the projection is computed.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use datafusion::arrow::array::{RecordBatch, RecordBatchOptions};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::physical_plan::parquet::{ParquetAccessPlan, RowGroupAccessPlanFilter};
use datafusion::datasource::physical_plan::{FileOpenFuture, FileOpener};
use datafusion::error::Result;
use datafusion::parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, RowSelection,
};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{Column, DynamicFilterTracking, lit};
use datafusion::physical_expr::projection::Projector;
use datafusion::physical_expr::utils::{collect_columns, reassign_expr_columns};
use datafusion::physical_optimizer::pruning::FilePruner;
use datafusion::physical_plan::metrics::Count;
use futures::StreamExt;
use futures::stream::{self, BoxStream};

use super::chunks::{FileColumns, GroupRows};
use super::deletes::{Deletes, PendingDeletes};
use super::mapping::FileMapping;
use super::overwrites::OverwriteCheck;
use super::packed::PACKED_ROWS_MAX;
use super::packed_rows::{PackedExpr, PackedRows};
use super::plan::{LiveFile, damaged};
use super::row_filter::RowFilter;
use super::row_groups::Pruner;
use super::source::IcebergSource;
use super::storage::DataReader;
use super::{POSITION_COLUMN, lineage, statistics, unused_name};

/// What a `PartitionedFile` of the scan carries, in an `Arc`.
pub(super) struct ScannedFile {
    pub data: LiveFile,
    pub deletes: PendingDeletes,
    /// Whether its byte ranges stand for shares of its rows, and not for whole row groups. That spreads a cached file
    /// evenly over the cores. The first range to be opened decides for all, so each row is read exactly once.
    pub is_divided: OnceLock<bool>,
    pub overwrites: Arc<OverwriteCheck>,
}

/// Opens the files of one partition.
#[derive(Clone)]
pub(super) struct Opener {
    source: Arc<IcebergSource>,
    /// The indexes of the scan's columns that the projection uses.
    needed: Arc<[usize]>,
    needed_schema: SchemaRef,
    projector: Projector,
    row_filter: RowFilter,
    /// A file is not divided for a `LIMIT`, which would then return other rows once it is cached.
    has_limit: bool,
}

impl FileOpener for Opener {
    fn open(&self, part: PartitionedFile) -> Result<FileOpenFuture> {
        Ok(Box::pin(self.clone().read(part)))
    }
}

impl Opener {
    pub(crate) fn new(source: IcebergSource, has_limit: bool) -> Result<Self> {
        let needed = source.projection.column_indices();
        let needed_schema = Arc::new(source.columns.table_schema().project(&needed)?);
        let projection = source.projection.clone();
        let projection =
            projection.try_map_exprs(|expr| reassign_expr_columns(expr, &needed_schema))?;
        let projector = projection.make_projector(&needed_schema)?;
        Ok(Self {
            row_filter: RowFilter::new(source.predicate.as_ref(), &needed_schema)?,
            source: Arc::new(source),
            needed: needed.into(),
            needed_schema,
            projector,
            has_limit,
        })
    }

    async fn read(
        mut self,
        part: PartitionedFile,
    ) -> Result<BoxStream<'static, Result<RecordBatch>>> {
        let Some(file) = part.extension::<Arc<ScannedFile>>().cloned() else {
            return datafusion::common::internal_err!("{} is not a file of the scan", part.path());
        };
        if self.is_ruled_out(&file.data, &part)? {
            return Ok(stream::empty().boxed());
        }
        let (storage, entry) = (&self.source.storage, &file.data.entry);
        storage.count(u64::from(part.range().0 == 0), 0);
        let (reader, etag) = self.reader(&file, &part).await?;
        let footer = reader.footer.clone();
        let deletes = file.deletes.load(&file.data).await?;
        let identity = storage.table.file_identity(entry, &etag).await?;
        let mapping = storage.mapping(&file.data, &footer)?;
        let layout = self.layout(&file, &deletes, &mapping)?;
        let options = ArrowReaderOptions::new().with_schema(mapping.schema.clone());
        let mut columns = FileColumns {
            reader,
            metadata: ArrowReaderMetadata::try_new(footer, options)?,
            roots: layout.roots,
            has_positions: layout.has_positions,
            batch_rows: self.source.batch_size.clamp(1, PACKED_ROWS_MAX),
            cached_as: identity.filter(|_| self.source.uses_cache),
            is_divided: false,
        };
        let mut groups = 0..columns.metadata.metadata().num_row_groups();
        columns.is_divided = part.range() != (0, part.object_meta.size)
            && *file
                .is_divided
                .get_or_init(|| !self.has_limit && groups.all(|group| columns.is_cached(group)));
        let mut plan = self.assigned_rows(&part, &columns)?;
        if plan.row_group_index_iter().next().is_none() {
            return Ok(stream::empty().boxed());
        }
        let mut pruner = None;
        if let Some(predicate) = &self.source.predicate {
            let (predicate, metrics) = (self.rewrite(predicate, &mapping)?, &self.source.metrics);
            let new = Pruner::new(predicate, &columns.metadata, part.path().as_ref(), metrics)?;
            plan = pruner.insert(new).prune(plan);
        }
        self.row_filter.prepare(entry.record_count() as usize);
        let deletes = (!file.deletes.is_empty()).then_some(deletes);
        let outputs = layout.outputs;
        let open = OpenFile {
            opener: self,
            columns,
            outputs,
            deletes,
            plan,
            pruner,
            group: None,
            _file: file.clone(),
        };
        Ok(open.into_stream())
    }

    /// Loads the footer, and also returns its ETag.
    async fn reader(
        &self,
        file: &ScannedFile,
        part: &PartitionedFile,
    ) -> Result<(DataReader, String)> {
        let (storage, entry) = (&self.source.storage, &file.data.entry);
        let footer = storage.table.tagged_footer(entry).await?;
        // Row counts come from the manifest, so a file that differs would give inconsistent results.
        let rows = footer.metadata.file_metadata().num_rows();
        if u64::try_from(rows) != Ok(entry.record_count()) {
            let reason =
                format!("it has {rows} rows, but its manifest says {}", entry.record_count());
            return Err(damaged(entry.file_path(), reason).into());
        }
        let reader = DataReader {
            storage: storage.clone(),
            path: part.path().clone(),
            footer: footer.metadata.clone(),
            entry: Arc::clone(entry),
            overwrites: file.overwrites.clone(),
        };
        reader.check_etag(&footer.etag).await?;
        Ok((reader, footer.etag.clone()))
    }

    /// Whether a dynamic filter excludes the file by its manifest entry, which saves its footer.
    fn is_ruled_out(&self, data: &LiveFile, part: &PartitionedFile) -> Result<bool> {
        let Some(predicate) = &self.source.predicate else { return Ok(false) };
        if !DynamicFilterTracking::classify(predicate).contains_dynamic_filter() {
            return Ok(false);
        }
        let columns = self.source.columns.table_schema();
        let selected = collect_columns(predicate).into_iter().map(|column| column.index());
        let bounds =
            statistics::of_file(data.entry.data_file(), &self.source.fields, columns, selected);
        let part = part.clone().with_statistics(Arc::new(bounds));
        FilePruner::try_new(predicate.clone(), columns, &part, Count::new())
            .map_or(Ok(false), |mut pruner| pruner.should_prune())
    }

    fn layout(
        &self,
        file: &ScannedFile,
        deletes: &Deletes,
        mapping: &FileMapping<'_>,
    ) -> Result<Layout> {
        let (source, mut fields) = (&self.source, mapping.schema.fields().to_vec());
        let (name, position_index) = (unused_name(&fields, POSITION_COLUMN), fields.len());
        let position: Arc<dyn PhysicalExpr> = Arc::new(Column::new(&name, position_index));
        fields.push(Arc::new(Field::new(name, DataType::Int64, false)));
        let mut columns = Vec::new();
        for &index in self.needed.iter() {
            columns.push(match source.fields.get(index) {
                Some(field) => mapping.expression(field)?,
                None if index == source.fields.len() => lit(file.data.entry.file_path()),
                None => match (index - source.fields.len()).checked_sub(2) {
                    Some(index) => lineage::expression(index, &file.data, mapping, &position)?,
                    None => position.clone(),
                },
            });
        }
        for field in file.deletes.key_fields() {
            columns.push(mapping.expression(field)?);
        }
        columns.extend(deletes.needs_positions().then_some(position));

        let used = columns.iter().flat_map(collect_columns).map(|column| column.index());
        let mut roots = Vec::from_iter(used.collect::<BTreeSet<_>>());
        let schema = Schema::new(fields).project(&roots)?;
        let outputs = columns.into_iter().map(|expr| {
            let place = |column: &Column| roots.partition_point(|&root| root < column.index());
            let inputs = collect_columns(&expr).iter().map(place).collect();
            PackedExpr::new(expr, &schema, inputs)
        });
        let outputs = outputs.collect::<Result<_>>()?;
        let has_positions = roots.pop_if(|last| *last == position_index).is_some();
        Ok(Layout { roots, has_positions, outputs })
    }

    fn rewrite(
        &self,
        predicate: &Arc<dyn PhysicalExpr>,
        mapping: &FileMapping<'_>,
    ) -> Result<Arc<dyn PhysicalExpr>> {
        let rewritten =
            predicate.clone().transform_up(|expr| match expr.downcast_ref::<Column>() {
                Some(column) => {
                    Ok(Transformed::yes(mapping.expression(&self.source.fields[column.index()])?))
                }
                None => Ok(Transformed::no(expr)),
            });
        rewritten.data()
    }

    /// The rows of the file that `part` stands for.
    fn assigned_rows(
        &self,
        part: &PartitionedFile,
        columns: &FileColumns,
    ) -> Result<ParquetAccessPlan> {
        let footer = columns.metadata.metadata();
        let (groups, rows) = (footer.row_groups(), footer.file_metadata().num_rows() as usize);
        let stated_bytes = part.object_meta.size;
        let mut wanted = self.source.first_position.min(rows)..rows;
        if columns.is_divided {
            let row_at = |byte: u64| {
                (u128::from(byte.min(stated_bytes)) * rows as u128 / u128::from(stated_bytes))
                    as usize
            };
            wanted = row_at(part.range().0)..row_at(part.range().1);
        }
        let plan = if let Some(positions) = &self.source.positions {
            let ranges = positions.iter().map(|&at| at as usize..at as usize + 1);
            let ranges = ranges.take_while(|range| range.end <= rows);
            let selection = RowSelection::from_consecutive_ranges(ranges, rows);
            ParquetAccessPlan::try_new_from_overall_row_selection(selection, groups)?
        } else if wanted.len() < rows {
            let selection = RowSelection::from_consecutive_ranges(std::iter::once(wanted), rows);
            ParquetAccessPlan::try_new_from_overall_row_selection(selection, groups)?
        } else {
            ParquetAccessPlan::new_all(groups.len())
        };
        let mut plan = RowGroupAccessPlanFilter::new(plan);
        if let Some(mut range) = part.range.clone().filter(|_| !columns.is_divided) {
            // The last range of a file takes all remaining row groups, because the manifest's size may be too small.
            if range.end >= stated_bytes as i64 {
                range.end = i64::MAX;
            }
            plan.prune_by_range(groups, &range, Default::default());
        }
        Ok(plan.build())
    }
}

/// How the scan's columns are computed from those of one file. See [`FileColumns`] and [`OpenFile`].
struct Layout {
    roots: Vec<usize>,
    has_positions: bool,
    outputs: Vec<PackedExpr>,
}

struct OpenFile {
    opener: Opener,
    columns: FileColumns,
    /// The needed columns, and then those that `deletes` needs.
    outputs: Vec<PackedExpr>,
    deletes: Option<Deletes>,
    /// The row groups after `group`.
    plan: ParquetAccessPlan,
    pruner: Option<Pruner>,
    group: Option<GroupRows>,
    /// Keeps the delete files loaded that it shares with other files.
    _file: Arc<ScannedFile>,
}

impl OpenFile {
    fn into_stream(self) -> BoxStream<'static, Result<RecordBatch>> {
        let batches = stream::try_unfold(Box::new(self), |mut open| async move {
            let batch = open.next().await;
            batch.map(|batch| batch.map(|batch| (batch, open)))
        });
        batches.boxed()
    }

    async fn next(&mut self) -> Result<Option<RecordBatch>> {
        loop {
            if let Some(group) = &mut self.group
                && let Some(rows) = group.next(&self.columns).await?
            {
                match self.project(rows)? {
                    Some(batch) => return Ok(Some(batch)),
                    // Cached rows never wait for I/O, so nothing else would let the thread go.
                    None => tokio::task::consume_budget().await,
                }
                continue;
            }
            self.group = None;
            if let Some(pruner) = &mut self.pruner {
                pruner.update(&mut self.plan);
            }
            let Some(group) = self.plan.row_group_index_iter().next() else { return Ok(None) };
            let access = self.plan.inner()[group].clone();
            self.plan.skip(group);
            if let Some(pruner) = &mut self.pruner
                && !self.columns.is_cached(group)
                && !pruner.passes_bloom_filters(&self.columns.reader, group).await
            {
                continue;
            }
            self.group = Some(self.columns.open(group, &access)?);
        }
    }

    /// `None` if no row is left.
    fn project(&mut self, mut rows: PackedRows) -> Result<Option<RecordBatch>> {
        let Opener { needed_schema, row_filter, projector, .. } = &mut self.opener;
        let columns = self.outputs.iter().map(|output| output.evaluate(&mut rows));
        rows.columns = columns.collect::<Result<_>>()?;
        let for_deletes = rows.unpack_from(needed_schema.fields().len())?;
        if let Some(deletes) = &self.deletes {
            rows.retain(&deletes.surviving(&for_deletes, rows.count)?)?;
        }
        row_filter.apply(&mut rows)?;
        if rows.count == 0 {
            return Ok(None);
        }
        let options = RecordBatchOptions::new().with_row_count(Some(rows.count));
        let columns = rows.unpack_from(0)?;
        let batch = RecordBatch::try_new_with_options(needed_schema.clone(), columns, &options)?;
        projector.project_batch(&batch).map(Some)
    }
}
