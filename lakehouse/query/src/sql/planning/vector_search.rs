//! The table function `vector_search(table, column, vector, k [, filter])`.
//! It yields the table's columns and `_distance`, and reads only those that the statement uses.

use std::sync::Arc;

use datafusion::arrow::array::{
    Array, ArrayRef, AsArray, Float64Array, RecordBatch, RecordBatchOptions,
};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Field, Float32Type, Schema, SchemaRef};
use datafusion::catalog::TableProvider;
use datafusion::common::ScalarValue;
use futures::FutureExt;

use super::filter::{column_named, row_filter};
use crate::error::{ErrorKind, QueryError, Result};
use crate::scan::TableScan;
use crate::search::{Call, Deferred, Filter, Request, Source, Wanted, nearest, vector_field};
use crate::service::Query;

const NAME: &str = "VectorSearch";
const DISTANCE_COLUMN: &str = "_distance";
const K_MAX: usize = 10_000;

struct Search {
    scan: TableScan,
    schema: SchemaRef,
    column: usize,
    vector: Vec<f32>,
    k: usize,
    filter: Option<Filter>,
}

/// Checks the arguments of a call.
pub(crate) fn provider(
    query: &Arc<Query>,
    scan: TableScan,
    call: &Call,
) -> Result<Arc<dyn TableProvider>> {
    let (column, vector, k, filter) = match (&call.positional[..], &call.named[..]) {
        ([column, vector, k], []) => (column, vector, k, &ScalarValue::Null),
        ([column, vector, k, filter], []) => (column, vector, k, filter),
        _ => {
            return Err(ErrorKind::InvalidSql.error(
                "vector_search takes a table, a column, a vector, k and optionally a filter, as in \
                 vector_search('ns.docs', 'embedding', $1, 10, 'lang = ''en''')",
            ));
        }
    };
    let schema = result_schema(&scan)?;
    if !call.is_bound {
        let unbound = |_, _| async { Err(invalid("parameters", "bound")) }.boxed();
        return Ok(Arc::new(Deferred::new(NAME, query, schema, K_MAX, unbound)));
    }
    let column = column.try_as_str().flatten().ok_or_else(|| invalid("column", "a string"))?;
    let column = column_named(scan.columns(), column)?;
    vector_field(&scan, column)?;
    let vector = numbers(vector)
        .ok_or_else(|| invalid("vector", "a list of numbers without nulls, such as [0.5, 1]"))?;
    let k = k.to_string().parse().ok().filter(|k| (1..=K_MAX).contains(k));
    let k = k.ok_or_else(|| invalid("k", &format!("a whole number from 1 to {K_MAX}")))?;
    let filter = match filter.try_as_str().flatten() {
        Some(text) => Some(row_filter(query, &scan, text)?),
        None if filter.is_null() => None,
        None => return Err(invalid("filter", "a condition in a string, such as 'id > 5'")),
    };

    let search = Arc::new(Search { scan, schema: schema.clone(), column, vector, k, filter });
    let run = move |query, wanted: Wanted| Arc::clone(&search).run(query, wanted.columns).boxed();
    Ok(Arc::new(Deferred::new(NAME, query, schema, k, run)))
}

fn invalid(argument: &str, expected: &str) -> QueryError {
    ErrorKind::InvalidInput.error(format!("the {argument} of vector_search must be {expected}"))
}

fn result_schema(scan: &TableScan) -> Result<SchemaRef> {
    let mut fields = scan.columns().fields().to_vec();
    if fields.iter().any(|field| field.name().eq_ignore_ascii_case(DISTANCE_COLUMN)) {
        let name = &scan.table().name;
        let message =
            format!("{name} has a column {DISTANCE_COLUMN}, which vector_search adds; rename it");
        return Err(ErrorKind::Unsupported.error(message));
    }
    fields.push(Arc::new(Field::new(DISTANCE_COLUMN, DataType::Float64, false)));
    Ok(Arc::new(Schema::new(fields)))
}

/// A list of numbers, or the same as JSON text for drivers that cannot bind lists.
fn numbers(value: &ScalarValue) -> Option<Vec<f32>> {
    let elements = match value {
        _ if value.is_null() => return None,
        ScalarValue::List(list) => list.value(0),
        ScalarValue::LargeList(list) => list.value(0),
        ScalarValue::FixedSizeList(list) => list.value(0),
        text => return serde_json::from_str(text.try_as_str()??).ok(),
    };
    if !elements.is_empty() && !elements.data_type().is_numeric() {
        return None;
    }
    let floats = cast(&elements, &DataType::Float32).ok().filter(|it| it.null_count() == 0)?;
    Some(floats.as_primitive::<Float32Type>().values().to_vec())
}

impl Search {
    async fn run(
        self: Arc<Self>,
        query: Arc<Query>,
        projection: Vec<usize>,
    ) -> Result<(RecordBatch, String)> {
        let source = Source::new(&query, self.scan.clone()).await?;
        let Search { column, k, .. } = *self;
        let request = Request { column, vector: &self.vector, k, filter: self.filter.as_ref() };
        let found = nearest(&source, &request).await?;
        let (rows, mut arrays) = (found.rows(), Vec::new());
        for &index in &projection {
            let known: Option<ArrayRef> = match self.schema.field(index).data_type() {
                DataType::List(element) if index == column => found.vector_column(element),
                _ if index == self.scan.columns().fields().len() => {
                    let distances = found.hits.iter().map(|hit| hit.distance);
                    Some(Arc::new(Float64Array::from_iter_values(distances)))
                }
                _ => None,
            };
            arrays.push(match known {
                Some(array) => array,
                None => source.take(&rows, &[index]).await?.remove_column(0),
            });
        }
        let schema = Arc::new(self.schema.project(&projection)?);
        let options = RecordBatchOptions::new().with_row_count(Some(rows.len()));
        Ok((RecordBatch::try_new_with_options(schema, arrays, &options)?, found.method))
    }
}
