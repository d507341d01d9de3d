//! Runs the statements that write rows. `write` supplies the table, and asks for the rows again after a
//! conflict, so each is planned from its syntax tree against the table that it is given.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::arrow::ipc::writer::StreamWriter;
use datafusion::common::ScalarValue;
use datafusion::execution::{SendableRecordBatchStream, SessionState};
use datafusion::logical_expr::LogicalPlan;
use datafusion::sql::sqlparser::ast::{self, SetExpr, Statement};
use futures::FutureExt;
use futures::future::BoxFuture;
use sha2::{Digest, Sha256};

use super::overwrite::PartitionClause;
use super::parse::Write;
use super::{change, create_as, insert, isolation};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::{Access, Table, TableName};
use crate::scan::Reads;
use crate::service::Query;
use crate::sql::passes::run;
use crate::sql::planning::names;
use crate::sql::planning::planner::{Changed, Parameters, Planner, plan_select};
use crate::sql::rewrites::selects;
use crate::write::{self, Target, WriteResult};

/// The columns that every write returns.
pub(crate) fn columns() -> SchemaRef {
    Arc::new(Schema::new(vec![
        Field::new("rows", DataType::Int64, false),
        Field::new("snapshot_id", DataType::Utf8, true),
    ]))
}

/// The row that a write returns.
pub(crate) fn summary(result: &WriteResult) -> Result<RecordBatch> {
    let rows: ArrayRef = Arc::new(Int64Array::from(vec![result.rows.cast_signed()]));
    let snapshot = StringArray::from(vec![result.snapshot_id.map(|id| id.to_string())]);
    Ok(RecordBatch::try_new(columns(), vec![rows, Arc::new(snapshot)])?)
}

/// Identifies a request, so that an idempotency key cannot be reused for another.
pub(crate) fn digest(query: &Query, sql: &str, parameters: &[ScalarValue]) -> Result<[u8; 32]> {
    let defaults = &query.options.defaults;
    let mut digest = Sha256::new();
    digest.update(serde_json::json!([sql, defaults.catalog, defaults.schema]).to_string());
    digest.update(query.options.rows_digest.as_ref().map_or(&[][..], |rows| rows));
    for value in parameters {
        let batch = RecordBatch::try_from_iter([("value", value.to_array()?)])?;
        let mut writer = StreamWriter::try_new(Vec::new(), &batch.schema())?;
        writer.write(&batch)?;
        digest.update(writer.into_inner()?);
    }
    Ok(digest.finalize().into())
}

/// The table that a statement changes, and the branch if it names one.
pub(crate) fn target(query: &Query, statement: &Write) -> Result<(TableName, Option<String>)> {
    let whole_table = match statement {
        Write::Insert { table, .. } | Write::Truncate(table) | Write::Optimize(table) => {
            return names::branch_target(query, table);
        }
        Write::Change(statement, _) => {
            return names::branch_target(query, change::target(statement)?);
        }
        Write::Vacuum(vacuum) => &vacuum.table,
        Write::CreateAs(table, _) | Write::Replace(table, _) => &table.name,
    };
    Ok((names::target(query, whole_table)?, None))
}

/// The rows that `INSERT`, `DELETE`, `UPDATE` or `MERGE` passes to `write`.
struct Rows<'a> {
    query: &'a Arc<Query>,
    statement: &'a Write,
    parameters: &'a Parameters,
    partition: PartitionClause,
    /// What the latest plan reads of the table that it changes.
    reads: Reads,
}

impl<'a> Rows<'a> {
    fn new(
        query: &'a Arc<Query>,
        statement: &'a Write,
        parameters: &'a Parameters,
    ) -> Result<Self> {
        let partition = match statement {
            Write::Insert { overwrite: Some(items), .. } => {
                PartitionClause::evaluate(query, parameters, items)?
            }
            _ => PartitionClause::default(),
        };
        Ok(Self { query, statement, parameters, partition, reads: Reads::default() })
    }

    async fn plan(&self, table: &Arc<Table>) -> Result<(SessionState, LogicalPlan)> {
        let Self { query, parameters, reads, .. } = self;
        reads.clear();
        let (plan, planner) = match self.statement {
            Write::Insert { columns, source, .. } => {
                let (mut source, changed) = (source.clone(), Changed::Appended(table, reads));
                let planner = Planner::with_tables(query, parameters, &mut source, changed).await?;
                let constants = self.partition.constants(table)?;
                (insert::plan(&planner, table, columns, source, constants)?, planner)
            }
            Write::Change(statement, with) => {
                let body = SetExpr::Update(Statement::clone(statement));
                let mut whole = ast::Query { with: with.clone(), ..selects::query_of(body) };
                let changed = Changed::Rows(table, reads);
                let mut planner =
                    Planner::with_tables(query, parameters, &mut whole, changed).await?;
                whole
                    .with
                    .into_iter()
                    .flat_map(|it| it.cte_tables)
                    .try_for_each(|it| planner.define(it))?;
                let SetExpr::Update(statement) = *whole.body else {
                    unreachable!("the body is kept")
                };
                let (plan, isolation) = isolation::plan(&planner, table, statement)?;
                reads.isolate(isolation);
                (planner.results.complete(plan, 0)?, planner)
            }
            _ => return Err(ErrorKind::Internal.error("the statement supplies no rows")),
        };
        planner.bare_names.check(&plan)?;
        Ok((planner.state, plan))
    }
}

/// The plan in which the types of the statement's parameters can be found, if it has one.
pub(crate) async fn describe(query: &Arc<Query>, statement: Write) -> Result<Option<LogicalPlan>> {
    query.permit(Access::Write)?;
    let (name, branch) = target(query, &statement)?;
    Ok(match statement {
        Write::Truncate(_) | Write::Optimize(_) | Write::Vacuum(_) | Write::Replace(_, None) => {
            None
        }
        Write::CreateAs(_, select) | Write::Replace(_, Some(select)) => {
            Some(plan_select(query, select.query, &None).await?.1)
        }
        _ => {
            let table = query.load(&name, Access::Write).await?;
            let table = table.on_existing_branch(branch.as_deref())?;
            Some(Rows::new(query, &statement, &None)?.plan(&table).await?.1)
        }
    })
}

/// Runs the statement and commits it.
pub(crate) async fn execute(
    query: &Arc<Query>,
    statement: &Write,
    parameters: &Parameters,
    digest: [u8; 32],
) -> Result<WriteResult> {
    query.permit(Access::Write)?;
    query.read_current_snapshots();
    let (name, branch) = target(query, statement)?;
    let target = Target { query, name: &name, branch: branch.as_deref(), digest };
    let source = &Rows::new(query, statement, parameters)?;
    let rows = |table: Arc<Table>| -> BoxFuture<'_, Result<SendableRecordBatchStream>> {
        Box::pin(async move {
            let (state, plan) = source.plan(&table).await?;
            let plan = run::analyze(&state, plan)?;
            run::start(state, plan).await
        })
    };
    match statement {
        Write::Insert { overwrite: None, .. } => write::append(&target, &rows).boxed().await,
        Write::Insert { .. } => {
            let scope = |table: &Table| source.partition.scope(table);
            write::overwrite(&target, &rows, &scope, &source.reads).boxed().await
        }
        Write::Change(..) => write::change(&target, &rows, &source.reads).boxed().await,
        Write::Truncate(_) => write::truncate(&target).boxed().await,
        Write::CreateAs(table, select) => {
            create_as::create(&target, table, select, parameters).boxed().await
        }
        Write::Replace(table, select) => {
            create_as::replace(&target, table, select.as_ref(), parameters).boxed().await
        }
        Write::Optimize(_) => write::optimize(&target).boxed().await,
        Write::Vacuum(vacuum) => write::vacuum(&target, vacuum.with_orphans).boxed().await,
    }
}
