//! The columns and rows of a traversal's result.
//! IDs come from the graph. Only the other columns of an edge are fetched from its file.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, Float64Array, Int64Array, ListArray, RecordBatch};
use datafusion::arrow::buffer::OffsetBuffer;
use datafusion::arrow::compute::{cast, concat_batches};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Schema, SchemaRef};
use datafusion::execution::memory_pool::MemoryReservation;
use nilas_search::graph::{Edge, Graph, Node, Path, Reached};

use super::load::Edges;
use super::{Goal, Request};
use crate::error::Result;

/// Edges whose columns are fetched before their memory is counted.
const EDGES_PER_FETCH: usize = 8192;
/// What a string takes in an array apart from its text.
const VIEW_BYTES: usize = 16;

/// What a traversal has found.
pub(super) enum Found {
    Edges(Vec<Edge>),
    Nodes(Vec<Reached>),
    Paths(Vec<Path>),
}

impl Found {
    /// Keeps `limit` rows, and returns whether there were more.
    pub(crate) fn truncate(&mut self, limit: usize) -> bool {
        fn cut<T>(rows: &mut Vec<T>, limit: usize) -> bool {
            let count = rows.len();
            rows.truncate(limit);
            count > limit
        }
        match self {
            Self::Edges(edges) => cut(edges, limit),
            Self::Nodes(nodes) => cut(nodes, limit),
            Self::Paths(paths) => cut(paths, limit),
        }
    }
}

impl Request {
    /// The columns of the result, for a table with the columns `table`.
    pub(crate) fn schema(&self, table: &Schema) -> Result<SchemaRef> {
        let fields = match &self.goal {
            Goal::Neighbors { columns, .. } => return Ok(Arc::new(table.project(columns)?)),
            Goal::Hops { .. } => {
                vec![("node", self.id_kind.data_type()), ("distance", DataType::Int64)]
            }
            Goal::Paths { .. } => vec![
                ("path", DataType::List(self.path_element())),
                ("hops", DataType::Int64),
                ("cost", DataType::Float64),
            ],
        };
        let fields = fields.into_iter().map(|(name, kind)| Field::new(name, kind, false));
        Ok(Arc::new(Schema::new(fields.collect::<Vec<_>>())))
    }

    fn path_element(&self) -> FieldRef {
        Arc::new(Field::new_list_field(self.id_kind.data_type(), true))
    }
}

/// Makes the rows of one request.
pub(super) struct Rows<'a> {
    pub edges: &'a Edges<'a>,
    pub graph: &'a Graph,
    pub request: &'a Request,
    /// Grows with the rows.
    pub memory: &'a MemoryReservation,
}

impl Rows<'_> {
    pub(crate) async fn of(&self, found: Found) -> Result<RecordBatch> {
        let schema = self.request.schema(self.edges.source.scan.columns())?;
        let columns: Vec<ArrayRef> = match found {
            Found::Edges(edges) => {
                let mut batches = Vec::new();
                for edges in edges.chunks(EDGES_PER_FETCH) {
                    batches.push(self.fetch(edges, &schema).await?);
                }
                // The batches are copied into one.
                self.memory
                    .try_grow(batches.iter().map(RecordBatch::get_array_memory_size).sum())?;
                return Ok(concat_batches(&schema, &batches)?);
            }
            Found::Nodes(nodes) => {
                let ids = self.ids(nodes.iter().map(|reached| reached.node))?;
                let distances = nodes.iter().map(|reached| reached.distance.into());
                vec![ids, Arc::new(Int64Array::from_iter_values(distances))]
            }
            Found::Paths(paths) => {
                let ids = self.ids(paths.iter().flat_map(|path| path.nodes.iter().copied()))?;
                let offsets = OffsetBuffer::from_lengths(paths.iter().map(|path| path.nodes.len()));
                let hops = paths.iter().map(|path| path.nodes.len() as i64 - 1);
                vec![
                    Arc::new(ListArray::try_new(self.request.path_element(), offsets, ids, None)?),
                    Arc::new(Int64Array::from_iter_values(hops)),
                    Arc::new(Float64Array::from_iter_values(paths.iter().map(|path| path.cost))),
                ]
            }
        };
        Ok(RecordBatch::try_new(schema, columns)?)
    }

    async fn fetch(&self, edges: &[Edge], schema: &SchemaRef) -> Result<RecordBatch> {
        let source = self.edges.source;
        let rows: Vec<_> = edges.iter().map(|edge| self.edges.locate(edge.number)).collect();
        let mut arrays = Vec::new();
        for field in schema.fields() {
            let column = source.scan.columns().index_of(field.name())?;
            let side = self.request.endpoints.iter().position(|&endpoint| endpoint == column);
            arrays.push(if let Some(side) = side {
                let ids = self.ids(edges.iter().map(|edge| [edge.source, edge.target][side]))?;
                cast(&ids, field.data_type())?
            } else {
                let mut values = source.take(&rows, &[column]).await?;
                self.memory.try_grow(values.get_array_memory_size())?;
                values.remove_column(0)
            });
            tokio::task::consume_budget().await;
        }
        Ok(RecordBatch::try_new(Arc::clone(schema), arrays)?)
    }

    fn ids(&self, nodes: impl Iterator<Item = Node> + Clone) -> Result<ArrayRef> {
        let ids = nodes.map(|node| self.graph.id(node));
        self.memory.try_grow(ids.clone().map(|id| VIEW_BYTES + id.len()).sum())?;
        Ok(self.request.id_kind.array(ids))
    }
}
