//! Plans `CREATE TABLE AS` and `CREATE OR REPLACE TABLE`.
//! The query of a replacement may read the table itself, so each attempt plans it again.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::execution::SendableRecordBatchStream;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};

use super::create::CreateTable;
use crate::error::{ErrorKind, Result};
use crate::lakehouse::Access;
use crate::scan::arrow_schema;
use crate::sql::passes::run;
use crate::sql::planning::planner::{Parameters, Planner, plan_select};
use crate::sql::rewrites::rewrite::Select;
use crate::write::{self, Content, Target, WriteResult};

/// Creates a table with the columns and rows of a query.
pub(crate) async fn create(
    target: &Target<'_>,
    table: &CreateTable,
    select: &Select,
    parameters: &Parameters,
) -> Result<WriteResult> {
    let Content { layout, rows, .. } = match with_rows(target, table, select, parameters).await {
        Ok(content) => content,
        Err(error) => return earlier_result(target).boxed().await.ok_or(error),
    };
    let rows = |_| -> BoxFuture<'_, Result<SendableRecordBatchStream>> { rows() };
    match write::create_filled(target, layout, &rows).await {
        Err(error) if error.kind == ErrorKind::Conflict && table.if_not_exists => {
            Ok(WriteResult::default())
        }
        outcome => outcome,
    }
}

/// The result of an earlier request with the same idempotency key, whose sources may have changed since.
async fn earlier_result(target: &Target<'_>) -> Option<WriteResult> {
    let Target { query, name, .. } = *target;
    query.options.idempotency_key.as_ref()?;
    query.permit(Access::Admin).ok()?;
    let table = query.load(name, Access::Write).await.ok()?;
    target.replay(&table).await.ok()?
}

/// Replaces a table, or creates it. Without a query, it has its declared columns and no rows.
pub(crate) async fn replace(
    target: &Target<'_>,
    table: &CreateTable,
    select: Option<&Select>,
    parameters: &Parameters,
) -> Result<WriteResult> {
    let replacement = || -> BoxFuture<'_, Result<Content<'_>>> {
        match select {
            Some(select) => with_rows(target, table, select, parameters).boxed(),
            None => ready(without_rows(target, table)).boxed(),
        }
    };
    write::create_or_replace(target, &replacement).await
}

async fn with_rows<'a>(
    target: &Target<'_>,
    table: &CreateTable,
    select: &'a Select,
    parameters: &Parameters,
) -> Result<Content<'a>> {
    let (planner, plan) = plan_select(target.query, select.query.clone(), parameters).await?;
    let (plan, state) = (run::analyze(&planner.state, plan)?, planner.state);
    let columns = select.labels.apply(plan.schema().as_arrow());
    let layout = table.for_query(&target.query.uuids.mark(&columns))?;
    let rows = move || {
        let started = run::start(state.clone(), plan.clone());
        async move { Ok(select.labels.rename(started.await?)) }.boxed()
    };
    Ok(Content { layout, is_from_query: true, rows: Box::new(rows) })
}

fn without_rows<'a>(target: &Target<'_>, table: &CreateTable) -> Result<Content<'a>> {
    let layout = table.declared(&Planner::new(target.query, &None))?;
    let columns = arrow_schema(&layout.schema()?)?;
    let rows = move || ready(Ok(run::single(RecordBatch::new_empty(Arc::clone(&columns))))).boxed();
    Ok(Content { layout, is_from_query: false, rows: Box::new(rows) })
}
