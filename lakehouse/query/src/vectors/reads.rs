//! GetVectors, ListVectors and QueryVectors. Each finds rows of one snapshot by file and position, and then
//! takes the requested columns of those rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use datafusion::arrow::array::{Array, AsArray, BooleanArray, RecordBatch};
use datafusion::arrow::datatypes::Float32Type;
use futures::stream;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use nilas_search::filter;
use serde::Serialize;
use serde_json::value::RawValue;

use super::index::{Index, KEY, METADATA, VECTOR};
use super::input::{Input, within};
use super::keys::{self, Row};
use super::listing::{Cursor, Segment};
use super::names::IndexName;
use super::{invalid, unsupported};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::{Access, digest};
use crate::scan::Version;
use crate::search::{self, Filter, Request, Source};
use crate::service::Query;
use crate::write::reservation;

const GET_KEYS_MAX: usize = 100;
const PAGE_VECTORS_DEFAULT: usize = 500;
const PAGE_VECTORS_MAX: usize = 1000;
const TOP_K_MAX: usize = 10_000;
/// Rows that are taken before their memory is charged.
const STEP_ROWS: usize = 1000;
/// A number as text, with its comma, and as a float.
const COMPONENT_BYTES: usize = 20;
/// The part of a response that is handed to the listener at a time.
const CHUNK_BYTES: usize = 256 << 10;

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Output {
    vectors: Vec<Vector>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next_token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    distance_metric: Option<&'static str>,
}

#[derive(Serialize)]
struct Vector {
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Data>,
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    distance: Option<f64>,
}

#[derive(Serialize)]
struct Data {
    float32: Vec<f32>,
}

/// What a response has of each vector, apart from its key.
#[derive(Clone, Copy)]
struct Wanted {
    data: bool,
    metadata: bool,
}

impl Wanted {
    fn of(input: &mut Input<'_>) -> Result<Self> {
        Ok(Self { data: input.flag("returnData")?, metadata: input.flag("returnMetadata")? })
    }
}

pub(crate) async fn get(query: &Arc<Query>, mut input: Input<'_>) -> Result<Response> {
    let (name, wanted) = (IndexName::of(&mut input)?, Wanted::of(&mut input)?);
    let keys = input.keys(GET_KEYS_MAX)?;
    input.finish()?;
    let index = Index::load(query, &name, Access::Read).await?;
    let source = index.source(query, &Version::Current).await?;
    let mut found = keys::find(&source, &Vec::from_iter(keys.iter().map(String::as_str))).await?;
    found.sort_unstable();
    // Only another engine can have written a key twice.
    found.dedup_by_key(|(key, _)| *key);
    let rows: Vec<Row> = found.into_iter().map(|(_, row)| row).collect();
    respond(&source, &rows, wanted, |_| {}).await
}

pub(crate) async fn list(query: &Arc<Query>, mut input: Input<'_>) -> Result<Response> {
    let (name, wanted) = (IndexName::of(&mut input)?, Wanted::of(&mut input)?);
    let mut size =
        input.number("maxResults", 1..=PAGE_VECTORS_MAX)?.unwrap_or(PAGE_VECTORS_DEFAULT);
    let (segment, token) = (Segment::of(&mut input)?, input.optional::<String>("nextToken")?);
    input.finish()?;
    let cursor = Cursor::open(query, &name, token.as_deref()).await?;
    loop {
        let (rows, token) = cursor.page(segment, size).await?;
        match respond(&cursor.source, &rows, wanted, |output| output.next_token = token).await {
            // A page may be short, so one that exceeds the query's memory is.
            Err(error) if error.kind == ErrorKind::LimitExceeded && rows.len() > 1 => {
                size = rows.len() / 2;
            }
            response => return response,
        }
    }
}

pub(crate) async fn nearest(query: &Arc<Query>, mut input: Input<'_>) -> Result<Response> {
    let name = IndexName::of(&mut input)?;
    let wanted = Wanted { data: false, metadata: input.flag("returnMetadata")? };
    let has_distances = input.flag("returnDistance")?;
    // AWS adds scores only to text queries.
    input.flag("returnScores")?;
    let k = within("topK", input.required("topK")?, 1..=TOP_K_MAX)?;
    if input.optional::<String>("queryMode")?.is_some_and(|mode| mode != "ENHANCED") {
        return Err(unsupported("any queryMode but ENHANCED"));
    }
    let (filter, vector) = (input.optional::<&RawValue>("filter")?, input.vector("queryVector"));
    // A text query has no vector, and should be refused as what it is.
    input.finish()?;
    let vector = vector?;
    let index = Index::load(query, &name, Access::Read).await?;
    let filter = filter.filter(|filter| !is_empty(filter.get()));
    let filter = filter.map(|filter| metadata_filter(&index, filter.get())).transpose()?;
    let source = index.source(query, &Version::Current).await?;
    let request = Request { column: VECTOR, vector: &vector, k, filter: filter.as_ref() };
    let found = search::nearest(&source, &request).await?;
    let complete = |output: &mut Output| {
        output.distance_metric = Some(index.metric.name());
        for (vector, hit) in output.vectors.iter_mut().zip(&found.hits) {
            vector.distance = has_distances.then_some(hit.distance);
        }
    };
    respond(&source, &found.rows(), wanted, complete).await
}

/// Whether a filter has no condition, as clients send it when their user gave none.
fn is_empty(filter: &str) -> bool {
    let parsed = serde_json::from_str::<BTreeMap<String, [(); 0]>>(filter);
    parsed.is_ok_and(|empty_lists| empty_lists.keys().all(|name| name == "$and"))
}

fn metadata_filter(index: &Index, text: &str) -> Result<Filter> {
    let filter = filter::Filter::parse(text, &index.non_filterable)
        .map_err(|problem| invalid(format!("the filter is not valid: {problem}")))?;
    let matches = move |batch: &RecordBatch| {
        let metadata = batch.column(0).as_string_view().iter();
        let passes = metadata.map(|text| filter.matches(text.unwrap_or("{}")));
        Ok(BooleanArray::from(passes.collect::<Vec<_>>()))
    };
    Ok(Filter {
        identity: digest(("metadata filter", text)),
        columns: vec![METADATA],
        matches: Arc::new(matches),
        pruning: Vec::new(),
    })
}

async fn respond(
    source: &Source,
    rows: &[Row],
    wanted: Wanted,
    complete: impl FnOnce(&mut Output),
) -> Result<Response> {
    let columns = [Some(KEY), wanted.data.then_some(VECTOR), wanted.metadata.then_some(METADATA)];
    let columns: Vec<usize> = columns.into_iter().flatten().collect();
    let (mut output, memory) = (Output::default(), reservation(&source.query, "the response"));
    for rows in rows.chunks(STEP_ROWS) {
        let batch = source.take(rows, &columns).await?;
        for row in 0..rows.len() {
            let vector = vector(&batch, row, wanted)?;
            let text = vector.key.len() + vector.metadata.as_ref().map_or(0, |it| it.get().len());
            let components = vector.data.as_ref().map_or(0, |data| data.float32.len());
            memory.try_grow(size_of_val(&vector) + 2 * text + COMPONENT_BYTES * components)?;
            output.vectors.push(vector);
        }
    }
    complete(&mut output);
    let json = serde_json::to_vec(&output).expect("numbers and texts are JSON");
    let headers =
        [(CONTENT_TYPE, "application/json".into()), (CONTENT_LENGTH, json.len().to_string())];
    // A client that reads slowly keeps its turn and its memory, until query.timeout.
    let held = (source.query.clone(), memory);
    let chunks = (0..json.len()).step_by(CHUNK_BYTES).map(move |start| {
        let (query, _memory) = &held;
        query.check().map(|()| json[start..json.len().min(start + CHUNK_BYTES)].to_vec())
    });
    Ok((headers, Body::from_stream(stream::iter(chunks))).into_response())
}

fn vector(batch: &RecordBatch, row: usize, wanted: Wanted) -> Result<Vector> {
    let key = batch.column(0).as_string_view().value(row).to_owned();
    let data = wanted.data.then(|| {
        let values = batch.column(1).as_list::<i32>().value(row);
        let values = values.as_primitive::<Float32Type>().iter();
        Data { float32: values.map(|value| value.unwrap_or(f32::NAN)).collect() }
    });
    let metadata = wanted.metadata.then(|| {
        let column = batch.column(batch.num_columns() - 1).as_string_view();
        let text = if column.is_null(row) { "{}" } else { column.value(row) };
        RawValue::from_string(text.to_owned()).map_err(|error| {
            ErrorKind::Conflict.error(format!(
                "the metadata of the key {key:?} is not JSON ({error}); put the vector again"
            ))
        })
    });
    Ok(Vector { data, metadata: metadata.transpose()?, distance: None, key })
}
