//! Finds the rows nearest to a vector: through an index, by a scan of the cached vectors, or by a streaming scan.
//! The candidates are always the live rows of the snapshot's own files. An index only guides the search to them.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use datafusion::arrow::array::{ArrayRef, Float32Array, ListArray};
use datafusion::arrow::buffer::OffsetBuffer;
use datafusion::arrow::datatypes::{DataType, FieldRef};
use nilas_search::vector::{Column, DIMENSION_MAX, Hit, Index, Nearest, SearchError};

use super::stored::{self, Reach};
use super::vectors::{self, VectorColumn, vector_field};
use super::{Definition, Filter, Source, streaming};
use crate::caller::Credential;
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::Access;

/// What to search for.
pub(crate) struct Request<'a> {
    /// The index of the column with the vectors.
    pub column: usize,
    /// The query vector.
    pub vector: &'a [f32],
    /// The number of rows to find.
    pub k: usize,
    /// Applied before the nearest rows are chosen.
    pub filter: Option<&'a Filter>,
}

/// The result of a search.
pub(crate) struct Found {
    /// By ascending distance. A hit's segment is an index into [`Source::files`], and its row a position.
    pub hits: Vec<Hit>,
    /// How the rows were found, for `EXPLAIN ANALYZE`.
    pub method: String,
    /// The vectors of each file, unless the search was streaming.
    vectors: Vec<Arc<Column>>,
}

impl Found {
    /// The hits as [`Source::take`] takes them.
    pub(crate) fn rows(&self) -> Vec<(usize, u32)> {
        self.hits.iter().map(|hit| (hit.segment, hit.row)).collect()
    }

    /// The vectors of the hits as lists of `element`, if they are cached and were not rounded.
    pub(crate) fn vector_column(&self, element: &FieldRef) -> Option<ArrayRef> {
        if *element.data_type() != DataType::Float32 {
            return None;
        }
        let vectors =
            self.hits.iter().map(|hit| self.vectors.get(hit.segment)?.get(hit.row).ok()?);
        let vectors: Vec<Vec<f32>> = vectors.collect::<Option<_>>()?;
        let offsets = OffsetBuffer::from_lengths(vectors.iter().map(|vector| vector.len()));
        let values = Arc::new(Float32Array::from(vectors.concat()));
        Some(Arc::new(ListArray::try_new(Arc::clone(element), offsets, values, None).ok()?))
    }
}

/// The `k` nearest rows that pass the filter, or all of them if there are fewer.
pub(crate) async fn nearest(source: &Source, request: &Request<'_>) -> Result<Found> {
    let service = &source.query.service;
    let counters = &service.searches.counters;
    let field_id = vector_field(&source.scan, request.column)?;
    let definition = Definition::of(source.table(), field_id)?;
    let dimension = match &definition {
        Some(definition) => definition.dimension,
        None => usual_dimension(source, request).await?,
    };
    let metric = definition.as_ref().map(|it| it.parameters.metric).unwrap_or_default();
    metric.check(request.vector, dimension).map_err(invalid_vector)?;
    let column = VectorColumn { source, column: request.column, dimension, metric };
    let Ok(vector_bytes) = column.check_size(0) else {
        let (hits, rows) = Box::pin(streaming::search(column, request)).await?;
        counters.streaming.fetch_add(1, Relaxed);
        let method = format!("method=streaming, scanned_rows={rows}");
        return Ok(Found { hits, method, vectors: Vec::new() });
    };
    let with_index =
        definition.as_ref().and_then(|it| column.check_size(it.parameters.degree).ok());
    source.vector_bytes.get_or_init(|| with_index.unwrap_or(vector_bytes));
    let definition = definition.filter(|_| with_index.is_some());
    let index = match &definition {
        Some(definition) => find_index(source, field_id, definition).await?,
        None => None,
    };
    let selections = source.selections(request.filter).await?;
    let (vectors, _permit) = column.load().await?;
    let (parts, files) = (column.parts(&vectors, &selections), &service.searches.files);
    let Request { vector: query, k, .. } = *request;
    let (hits, method) = if let (Some(index), Some(definition)) = (index, definition) {
        let found = match index.search_parts(query, k, definition.list(k), &parts) {
            Ok(found) => found,
            Err(SearchError::Read(error)) => return Err(files.fail(&error)),
            Err(error) => return Err(invalid_vector(error)),
        };
        counters.indexed.fetch_add(1, Relaxed);
        let method = format!(
            "method=index, index_snapshot={}, visited_nodes={}, scanned_rows={}",
            index.snapshot_id(),
            found.visited_nodes,
            found.scanned_rows
        );
        (found.hits, method)
    } else {
        let mut nearest = Nearest::new(metric, query, k).map_err(invalid_vector)?;
        for (file, part) in parts.iter().enumerate() {
            nearest.scan_part(file, part).map_err(|error| files.fail(&error))?;
            source.pause().await?;
        }
        counters.exact.fetch_add(1, Relaxed);
        (nearest.finish(), "method=exact".to_owned())
    };
    Ok(Found { hits, method, vectors })
}

pub(super) fn invalid_vector(reason: impl Display) -> QueryError {
    ErrorKind::InvalidInput.error(format!("the query vector is not valid: {reason}"))
}

/// A column without any vector accepts every dimension.
async fn usual_dimension(source: &Source, request: &Request<'_>) -> Result<usize> {
    let length = request.vector.len();
    if !(1..=DIMENSION_MAX).contains(&length) {
        return Err(invalid_vector(format!("its dimension must be between 1 and {DIMENSION_MAX}")));
    }
    Ok(vectors::dimension(source, request.column, Some(length)).await?.unwrap_or(length))
}

/// Also schedules a build if the current snapshot has no index of its own.
async fn find_index(
    source: &Source,
    field_id: i32,
    definition: &Definition,
) -> Result<Option<Arc<Index>>> {
    let (query, snapshot_id) = (&source.query, source.scan.snapshot_id());
    let config = &query.service.search;
    let reach = if config.use_ancestor_index { Reach::Ancestors } else { Reach::Own };
    let index = stored::find(source, field_id, definition, reach).await?;
    // Whether a bearer token may write shows only when it commits, which would be after the whole build.
    let may_write = || {
        matches!(query.caller.credential, Credential::Node(_))
            && query.service.lakehouse.check_writable(&query.caller, source.table()).is_ok()
    };
    if index.as_ref().map(|index| index.snapshot_id()) != snapshot_id
        && snapshot_id == source.table().metadata.current_snapshot_id()
        && source.rows() >= config.index_rows_min
        && may_write()
        && query.permit(Access::Write).is_ok()
    {
        query.service.searches.request_build(&query.caller, &source.table().name);
    }
    Ok(index)
}
