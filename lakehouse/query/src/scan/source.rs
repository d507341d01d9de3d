//! The scan as a file source of DataFusion, which spreads the files over partitions, splits large
//! ones by byte range, and pushes down projections, filters and the dynamic filters of joins.

use std::fmt;
use std::sync::{Arc, OnceLock};

use datafusion::catalog::Session;
use datafusion::common::ScalarValue;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::config::ConfigOptions;
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::physical_plan::{
    FileGroup, FileOpener, FileScanConfig, FileScanConfigBuilder, FileSource,
};
use datafusion::datasource::source::DataSourceExec;
use datafusion::datasource::table_schema::TableSchema;
use datafusion::error::Result;
use datafusion::execution::object_store::ObjectStoreUrl;
use datafusion::logical_expr::{BinaryExpr, Expr, Operator};
use datafusion::physical_expr::expressions::DynamicFilterPhysicalExpr;
use datafusion::physical_expr::projection::ProjectionExprs;
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExpr, conjunction};
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::filter_pushdown::{FilterPushdownPropagation, PushedDown};
use datafusion::physical_plan::metrics::ExecutionPlanMetricsSet;
use datafusion::physical_plan::{DisplayFormatType, ExecutionPlan, apply_expression_roots};
use iceberg::spec::NestedFieldRef;
use object_store::ObjectStore;
use object_store::memory::InMemory;

use super::opener::{Opener, ScannedFile};
use super::plan::FileTask;
use super::storage::{Storage, check_format};
use super::{TableScan, deletes, statistics};

/// DataFusion looks up a store for each file scan. This one stays empty: each table has its own
/// credentials, which a registry by URL could not keep apart.
const UNUSED_STORE: &str = "iceberg://tables";

/// Reads the `projection` of `tasks`. `filters` may be used to skip rows.
pub(super) fn execution_plan(
    scan: &TableScan,
    state: &dyn Session,
    tasks: &[FileTask],
    projection: Option<&[usize]>,
    filters: &[Expr],
) -> Result<Arc<dyn ExecutionPlan>> {
    let all = || (0..scan.columns.fields().len()).collect();
    let projection: Vec<usize> = projection.map_or_else(all, <[usize]>::to_vec);
    super::variant::refuse(scan, &projection)?;
    if tasks.is_empty() {
        return Ok(Arc::new(EmptyExec::new(Arc::new(scan.columns.project(&projection)?))));
    }
    let memory = state.runtime_env().memory_pool.clone();
    let storage = Storage::new(scan.table.clone(), scan.query.clone(), memory)?;
    let storage = Arc::new(storage.in_schema(&scan.schema));
    let mut groups =
        vec![FileGroup::default(); state.config().target_partitions().clamp(1, tasks.len())];
    let deletes = deletes::prepare(&storage, &scan.schema, tasks)?;
    for (index, (task, deletes)) in tasks.iter().zip(deletes).enumerate() {
        check_format(&task.data)?;
        // DataFusion would skip a file to which its manifest gives no bytes.
        let mut file = PartitionedFile::new("", task.data.entry.file_size_in_bytes().max(1));
        file.object_meta.location = scan.table.path(task.data.entry.file_path())?;
        let group = index % groups.len();
        let scanned = ScannedFile {
            data: task.data.clone(),
            deletes,
            is_divided: OnceLock::new(),
            overwrites: Arc::default(),
        };
        groups[group].push(file.with_extension(Arc::new(scanned)));
    }

    let fields = scan.schema.as_struct().fields();
    let position = scan.columns.fields().get(fields.len() + 1);
    let source = IcebergSource {
        storage,
        fields: fields.into(),
        columns: scan.columns.clone().into(),
        projection: ProjectionExprs::from_indices(&projection, &scan.columns),
        predicate: None,
        first_position: position.map_or(0, |column| first_position(column.name(), filters)),
        positions: scan.positions.clone(),
        uses_cache: scan.files.is_none() && scan.positions.is_none() && !scan.has_row_ids(),
        batch_size: state.config().batch_size(),
        metrics: ExecutionPlanMetricsSet::new(),
    };
    let url = ObjectStoreUrl::parse(UNUSED_STORE)?;
    state.runtime_env().register_object_store(url.as_ref(), Arc::new(InMemory::new()));
    let config = FileScanConfigBuilder::new(url, Arc::new(source))
        .with_file_groups(groups)
        .with_statistics(statistics::of_scan(tasks, fields, &scan.columns, &projection));
    Ok(DataSourceExec::from_data_source(config.build()))
}

/// The `n` of a filter `_pos >= n`, with which a cursor resumes.
fn first_position(position_column: &str, filters: &[Expr]) -> usize {
    let bounds = filters.iter().filter_map(|filter| {
        let Expr::BinaryExpr(BinaryExpr { left, op: Operator::GtEq, right }) = filter else {
            return None;
        };
        match (&**left, &**right) {
            (Expr::Column(column), Expr::Literal(ScalarValue::Int64(Some(first)), _))
                if column.name == position_column =>
            {
                usize::try_from(*first).ok()
            }
            _ => None,
        }
    });
    bounds.max().unwrap_or(0)
}

/// What to read from each file. Its expressions refer to `columns`.
#[derive(Clone)]
pub(super) struct IcebergSource {
    pub storage: Arc<Storage>,
    /// The Iceberg fields of `columns`, except for the row IDs at their end.
    pub fields: Arc<[NestedFieldRef]>,
    pub columns: TableSchema,
    pub projection: ProjectionExprs,
    /// Rows that fail it may be skipped. The plan above the scan applies it again.
    pub predicate: Option<Arc<dyn PhysicalExpr>>,
    /// Rows before this position may be skipped.
    pub first_position: usize,
    /// If set, exactly the rows at these ascending positions are read.
    pub positions: Option<Arc<[u32]>>,
    /// Compaction, paging, index builds and the search for rows to change bypass the column cache.
    pub uses_cache: bool,
    pub batch_size: usize,
    pub metrics: ExecutionPlanMetricsSet,
}

impl IcebergSource {
    /// Statistics exist neither for row IDs nor for whole structs, lists and maps.
    fn can_prune_by(&self, filter: &Arc<dyn PhysicalExpr>) -> bool {
        collect_columns(filter).iter().all(|column| {
            let data_type = self.columns.table_schema().field(column.index()).data_type();
            column.index() < self.fields.len() && !data_type.is_nested()
        }) && !has_nested_keys(filter)
    }
}

/// Whether one key of a dynamic filter contains another, as in `ORDER BY a + b, b`. DataFusion maps such a filter's keys
/// to the table's columns from the leaves up, and so leaves the outer key with the column numbers of another schema.
fn has_nested_keys(filter: &Arc<dyn PhysicalExpr>) -> bool {
    let contains = |outer: &Arc<dyn PhysicalExpr>,
                    is_found: &dyn Fn(&Arc<dyn PhysicalExpr>) -> bool| {
        outer.exists(|part| Ok(is_found(part))).unwrap_or(true)
    };
    contains(filter, &|part| {
        let keys = part.children();
        let mut operands = keys.iter().flat_map(|key| key.children());
        part.is::<DynamicFilterPhysicalExpr>()
            && operands.any(|operand| contains(operand, &|inner| keys.contains(&inner)))
    })
}

impl FileSource for IcebergSource {
    fn create_file_opener(
        &self,
        _: Arc<dyn ObjectStore>,
        config: &FileScanConfig,
        _: usize,
    ) -> Result<Arc<dyn FileOpener>> {
        Ok(Arc::new(Opener::new(self.clone(), config.limit.is_some())?))
    }

    fn table_schema(&self) -> &TableSchema {
        &self.columns
    }

    fn with_batch_size(&self, batch_size: usize) -> Arc<dyn FileSource> {
        Arc::new(Self { batch_size, ..self.clone() })
    }

    fn filter(&self) -> Option<Arc<dyn PhysicalExpr>> {
        self.predicate.clone()
    }

    fn projection(&self) -> Option<&ProjectionExprs> {
        Some(&self.projection)
    }

    fn metrics(&self) -> &ExecutionPlanMetricsSet {
        &self.metrics
    }

    fn file_type(&self) -> &str {
        "iceberg"
    }

    fn fmt_extra(&self, format: DisplayFormatType, formatter: &mut fmt::Formatter) -> fmt::Result {
        match (&self.predicate, format) {
            (None, _) => Ok(()),
            (Some(predicate), DisplayFormatType::TreeRender) => {
                writeln!(formatter, "predicate={predicate}")
            }
            (Some(predicate), _) => write!(formatter, ", predicate={predicate}"),
        }
    }

    fn try_pushdown_filters(
        &self,
        filters: Vec<Arc<dyn PhysicalExpr>>,
        _: &ConfigOptions,
    ) -> Result<FilterPushdownPropagation<Arc<dyn FileSource>>> {
        let result = FilterPushdownPropagation::with_parent_pushdown_result(vec![
            PushedDown::No;
            filters.len()
        ]);
        let useful: Vec<_> =
            filters.into_iter().filter(|filter| self.can_prune_by(filter)).collect();
        if useful.is_empty() {
            return Ok(result);
        }
        let predicate = Some(conjunction(self.predicate.iter().cloned().chain(useful)));
        Ok(result.with_updated_node(Arc::new(Self { predicate, ..self.clone() }) as _))
    }

    fn try_pushdown_projection(
        &self,
        projection: &ProjectionExprs,
    ) -> Result<Option<Arc<dyn FileSource>>> {
        let projection = self.projection.try_merge(projection)?;
        Ok(Some(Arc::new(Self { projection, ..self.clone() })))
    }

    fn apply_expressions(
        &self,
        visit: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        let projected = self.projection.iter().map(|projected| &projected.expr);
        apply_expression_roots(self.predicate.iter().chain(projected), visit)
    }
}
