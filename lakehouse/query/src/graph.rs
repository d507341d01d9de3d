//! Traverses the edges in one snapshot of a table. `load` builds and caches the graph, its filters and its weights,
//! `ids` translates node IDs, and `result` turns what `nilas-search` has found into rows.

mod ids;
mod load;
mod result;

use std::error::Error;

use datafusion::arrow::array::RecordBatch;
use datafusion::execution::memory_pool::MemoryReservation;
use nilas_search::graph::{Direction, Node, Traversal, TraversalError};

pub(crate) use self::ids::{Id, IdKind};
use crate::error::{ErrorKind, QueryError, Result};
use crate::search::{Filter, Source};

/// A traversal whose arguments have been checked. Columns are indexes into those of the table.
pub(crate) struct Request {
    /// The source and the target column.
    pub endpoints: [usize; 2],
    /// The kind of both.
    pub id_kind: IdKind,
    /// A numeric column.
    pub weight: Option<usize>,
    /// Which way edges are followed.
    pub direction: Direction,
    /// Which edges are followed.
    pub filter: Option<Filter>,
    /// The most rows to return.
    pub limit: usize,
    /// What to find.
    pub goal: Goal,
}

/// What a traversal finds.
pub(crate) enum Goal {
    /// The `columns` of the edges of `nodes`.
    Neighbors { nodes: Vec<Id>, columns: Vec<usize> },
    /// The other nodes within `hops` of `nodes`.
    Hops { nodes: Vec<Id>, hops: u32 },
    /// The `count` cheapest paths between two nodes, unless one of them is null.
    Paths { ends: Option<[Id; 2]>, count: usize },
}

/// The result of a traversal.
pub(crate) struct Traversed {
    /// The rows, in [`Request::schema`].
    pub rows: RecordBatch,
    /// Whether the limit has cut them.
    pub is_truncated: bool,
    /// Their share of the query's memory.
    pub memory: MemoryReservation,
}

/// Runs a traversal on the snapshot of `source`.
pub(crate) async fn traverse(source: &Source, request: &Request) -> Result<Traversed> {
    let edges = load::Edges::new(source)?;
    let graph = edges.graph(request.endpoints, request.id_kind).await?;
    let filter = match &request.filter {
        Some(filter) => Some(edges.matching(filter).await?),
        None => None,
    };
    let weights = match request.weight {
        Some(column) => Some(edges.weights(column).await?),
        None => None,
    };
    let memory = source.charge("a graph traversal", 0)?;
    let checkpoint = |bytes: usize| -> Result<(), Box<dyn Error + Send + Sync>> {
        source.query.check()?;
        Ok(memory.try_resize(bytes).map_err(QueryError::from)?)
    };
    let visited_nodes_max = source.query.service.search.visited_nodes_max;
    let find = |ids: &[Id]| ids.iter().filter_map(|id| graph.find(id)).collect::<Vec<Node>>();
    let failed = |error| traversal_error(&error, visited_nodes_max);
    // A traversal never yields, so it must not keep a worker thread from other queries.
    let mut found = tokio::task::block_in_place(|| {
        let traversal = Traversal {
            graph: &graph,
            direction: request.direction,
            filter: filter.as_deref(),
            visited_nodes_max,
            checkpoint: &checkpoint,
        };
        if let Some(weights) = &weights {
            weights.check(&traversal, request.id_kind)?;
        }
        let found = match &request.goal {
            Goal::Neighbors { nodes, .. } => {
                traversal.neighbors(&find(nodes)).map(result::Found::Edges)
            }
            Goal::Hops { nodes, hops } => {
                traversal.hops(&find(nodes), *hops, request.limit).map(result::Found::Nodes)
            }
            Goal::Paths { ends, count } => {
                let weights = weights.as_ref().map(|weights| &weights.values[..]);
                let ends = ends.as_ref().and_then(|ends| find(ends).try_into().ok());
                let paths = ends.map(|ends| traversal.paths(ends, *count, weights));
                paths.unwrap_or(Ok(Vec::new())).map(result::Found::Paths)
            }
        };
        found.map_err(failed)
    })?;
    let is_truncated = found.truncate(request.limit);
    let rows = result::Rows { edges: &edges, graph: &graph, request, memory: &memory };
    let rows = rows.of(found).await?;
    memory.try_resize(rows.get_array_memory_size())?;
    Ok(Traversed { rows, is_truncated, memory })
}

fn traversal_error(error: &TraversalError, visited_nodes_max: u64) -> QueryError {
    QueryError::find(error).unwrap_or_else(|| {
        ErrorKind::LimitExceeded.error(format!(
            "the traversal visits more nodes than search.visited_nodes_max ({visited_nodes_max}); \
             add a filter, use fewer hops, or raise the setting"
        ))
    })
}
