//! Builds and caches a snapshot's graph, filters and weights.
//! An edge's number is its row's position, counted through the snapshot's files and including deleted rows.
//! It depends on nothing else, so each of the three can be evicted and loaded again without the others.

use std::sync::Arc;

use datafusion::arrow::array::{AsArray, RecordBatch};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Float64Type};
use nilas_config::size_text;
use nilas_search::graph::{EDGES_MAX, Graph, GraphBuilder, Traversal};
use nilas_search::vector::RowSet;

use super::IdKind;
use crate::error::{ErrorKind, Result};
use crate::search::{Filter, Source};

/// The rows of a snapshot, as numbered edges.
pub(super) struct Edges<'a> {
    pub source: &'a Source,
    /// The number of each file's first row, and then the number of all rows.
    starts: Vec<u32>,
}

/// A column of weights, by edge number. Null is NaN.
pub(super) struct Weights {
    column: String,
    pub values: Vec<f64>,
    has_invalid: bool,
}

impl<'a> Edges<'a> {
    pub(crate) fn new(source: &'a Source) -> Result<Self> {
        if source.rows() > EDGES_MAX.into() {
            return Err(ErrorKind::LimitExceeded.error(format!(
                "{} has {} rows including deleted ones, but a graph can have only {EDGES_MAX}",
                source.table().name,
                source.rows()
            )));
        }
        let mut starts = vec![0];
        for file in 0..source.files().len() {
            starts.push(starts[file] + source.file_rows(file) as u32);
        }
        Ok(Self { source, starts })
    }

    /// The index of an edge's file, and its position there.
    pub(crate) fn locate(&self, edge: u32) -> (usize, u32) {
        let file = self.starts.partition_point(|&start| start <= edge) - 1;
        (file, edge - self.starts[file])
    }

    /// The graph between two columns.
    pub(crate) async fn graph(&self, endpoints: [usize; 2], kind: IdKind) -> Result<Arc<Graph>> {
        let key = (self.source.key(), endpoints);
        self.source.table().cached(key, Box::pin(self.build(endpoints, kind))).await
    }

    /// The edges that pass a filter.
    pub(crate) async fn matching(&self, filter: &Filter) -> Result<Arc<RowSet>> {
        let load = Box::pin(async {
            let _memory = self.source.charge("the filter of a graph", self.count() / 8)?;
            let mut edges = RowSet::none(self.count());
            let selections = self.source.selections(Some(filter)).await?;
            for (file, selection) in selections.iter().enumerate() {
                for position in selection.iter().flat_map(|rows| rows.iter()) {
                    edges.insert(self.starts[file] + position);
                }
                tokio::task::consume_budget().await;
            }
            let bytes = edges.bytes();
            Ok((edges, bytes))
        });
        self.source.table().cached(("edges", self.source.key(), filter.identity), load).await
    }

    /// The values of a numeric column.
    pub(crate) async fn weights(&self, column: usize) -> Result<Arc<Weights>> {
        let load = Box::pin(async {
            let bytes = self.count() * size_of::<f64>();
            let _memory = self.source.charge("the weights of a graph", bytes)?;
            let mut values = vec![0.0; self.count()];
            self.scan(&[column], |batch, numbers| {
                let weights = cast(batch.column(0), &DataType::Float64)?;
                for (weight, &edge) in weights.as_primitive::<Float64Type>().iter().zip(numbers) {
                    values[edge as usize] = weight.unwrap_or(f64::NAN);
                }
                Ok(())
            })
            .await?;
            let has_invalid = !values.iter().copied().all(is_valid);
            let column = self.source.scan.columns().field(column).name().clone();
            Ok((Weights { column, values, has_invalid }, bytes))
        });
        self.source.table().cached((self.source.key(), column), load).await
    }

    fn count(&self) -> usize {
        self.source.rows() as usize
    }

    async fn build(&self, endpoints: [usize; 2], kind: IdKind) -> Result<(Graph, usize)> {
        let source = self.source;
        let memory =
            source.charge("building a graph", self.count() * GraphBuilder::BYTES_PER_EDGE)?;
        let mut builder = GraphBuilder::new(self.count() as u32);
        // A scan returns each column once.
        let columns = if endpoints[0] == endpoints[1] { &endpoints[..1] } else { &endpoints[..] };
        self.scan(columns, |batch, numbers| {
            let ids = [batch.column(0), batch.column(columns.len() - 1)];
            kind.for_each_edge(ids, |row, from, to| builder.add(numbers[row], from, to))?;
            Ok(memory.try_resize(builder.peak_bytes())?)
        })
        .await?;
        let graph = tokio::task::block_in_place(|| builder.finish());
        let (bytes, bytes_max) = (graph.bytes(), source.query.service.search.cache_bytes);
        if bytes as u64 > bytes_max {
            return Err(ErrorKind::LimitExceeded.error(format!(
                "the graph of {} takes {}, more than search.cache_bytes ({}); raise the setting",
                source.table().name,
                size_text((bytes as u64).next_multiple_of(1 << 20)),
                size_text(bytes_max)
            )));
        }
        Ok((graph, bytes))
    }

    /// Calls `visit` with each batch of live rows and their edge numbers.
    async fn scan(
        &self,
        columns: &[usize],
        mut visit: impl FnMut(&RecordBatch, &[u32]) -> Result<()>,
    ) -> Result<()> {
        for (file, task) in self.source.files().iter().enumerate() {
            let mut rows = self.source.read(file, columns)?;
            while let Some((batch, positions)) = rows.next().await? {
                let positions = positions.values();
                if positions
                    .last()
                    .is_some_and(|&last| last as usize >= self.source.file_rows(file))
                {
                    let path = task.data.entry.file_path();
                    let message = format!("{path} has more rows than its manifest says");
                    return Err(ErrorKind::Internal.error(message));
                }
                let numbers = positions.iter().map(|&position| self.starts[file] + position as u32);
                visit(&batch, &numbers.collect::<Vec<_>>())?;
                tokio::task::consume_budget().await;
            }
        }
        Ok(())
    }
}

impl Weights {
    /// Fails if an edge that passes the filter has an invalid weight. Checking only the edges that a search
    /// follows would miss a cheaper path through a negative one.
    pub(crate) fn check(&self, traversal: &Traversal, kind: IdKind) -> Result<()> {
        if !self.has_invalid {
            return Ok(());
        }
        let (graph, weight) = (traversal.graph, |edge: u32| self.values[edge as usize]);
        let mut allowed = graph.edges().filter(|edge| traversal.allows(edge.number));
        let Some(edge) = allowed.find(|edge| !is_valid(weight(edge.number))) else { return Ok(()) };
        let [from, to] = [edge.source, edge.target].map(|node| kind.display(graph.id(node)));
        let found = Some(weight(edge.number)).filter(|weight| !weight.is_nan());
        let found = found.map_or("null or NaN".to_owned(), |weight| weight.to_string());
        Err(ErrorKind::InvalidInput.error(format!(
            "the column {} is {found} for the edge from {from} to {to}, but a weight must be finite \
             and not negative; correct it, or exclude such edges with `filter`",
            self.column
        )))
    }
}

fn is_valid(weight: f64) -> bool {
    (0.0..f64::INFINITY).contains(&weight)
}
