//! The storage that `diskann` builds its graph in. Unlike that project's in-memory provider, it reads the
//! cached vectors in place, starts from a stored graph, and chooses its SIMD kernels at run time.
//! No operation waits or fails.

use std::future::ready;
use std::sync::{Arc, Mutex, MutexGuard};

use diskann::error::Infallible;
use diskann::graph::{AdjacencyList, glue, workingset};
use diskann::provider::{self, DefaultContext, NoopGuard};
use diskann::{ANNError, ANNResult};
use diskann_utils::Reborrow;
use diskann_utils::future::SendFuture;
use diskann_vector::DistanceFunction;

use super::{Build, degree_with_slack};
use crate::vector::batch::Batch;
use crate::vector::index::{Index, Location, entry_nodes};
use crate::vector::metric::{Metric, Point, Scorer, squared_norm};
use crate::vector::vectors::{Segment, Vectors};

/// Vectors from which the typical magnitude is taken.
const SAMPLE_NODES: usize = 101;

/// The graph under construction.
pub(super) struct Graph {
    files: Vec<Arc<Vectors>>,
    locations: Vec<Location>,
    neighbors: Vec<Mutex<Vec<u32>>>,
    degree_max: usize,
    scorer: Scorer,
    /// Brings typical scores into the range of `f32`, which `diskann` computes in.
    scale: f64,
}

impl Graph {
    pub(super) fn new(
        build: &Build<'_>,
        segments: &[Segment<'_>],
        locations: Vec<Location>,
        previous: Option<&Index>,
    ) -> Graph {
        let degree_max = degree_with_slack(&build.parameters);
        let list = |node: usize| {
            let mut list = Vec::with_capacity(degree_max);
            if let Some(previous) = previous.filter(|it| node < it.nodes()) {
                list.extend(previous.neighbors(node as u32));
                // `diskann` requires distinct neighbours, and a stored list may be anything.
                list.sort_unstable();
                list.dedup();
            }
            Mutex::new(list)
        };
        let mut graph = Graph {
            files: segments.iter().map(|segment| Arc::clone(segment.vectors)).collect(),
            neighbors: (0..locations.len()).map(list).collect(),
            locations,
            degree_max,
            scorer: Scorer::new(build.parameters.metric, build.dimension),
            scale: 1.0,
        };
        if build.parameters.metric == Metric::Euclidean {
            let sample = 0..graph.locations.len().min(SAMPLE_NODES) as u32;
            let mut norms: Vec<_> = sample.map(|it| squared_norm(graph.point(it).values)).collect();
            norms.sort_by(f64::total_cmp);
            let median = norms.get(norms.len() / 2).filter(|it| **it > 0.0);
            graph.scale = median.map_or(1.0, |it| it.recip());
        }
        graph
    }

    /// All lists in one, and where each starts.
    pub(super) fn pack(&self) -> (Vec<usize>, Vec<u32>) {
        let nodes = 0..self.neighbors.len() as u32;
        let mut offsets = Vec::with_capacity(nodes.len() + 1);
        let mut edges = Vec::with_capacity(nodes.clone().map(|it| self.list(it).len()).sum());
        offsets.push(0);
        for node in nodes {
            edges.extend_from_slice(&self.list(node));
            offsets.push(edges.len());
        }
        (offsets, edges)
    }

    fn list(&self, node: u32) -> MutexGuard<'_, Vec<u32>> {
        self.neighbors[node as usize].lock().expect("no thread of the build has panicked")
    }

    #[inline]
    fn point(&self, node: u32) -> Point<'_> {
        self.point_at(self.locations[node as usize])
    }

    #[inline]
    fn point_at(&self, at: Location) -> Point<'_> {
        self.files[at.file as usize].point(at.row)
    }

    #[inline]
    fn score(&self, a: Point<'_>, b: Point<'_>) -> f32 {
        ((self.scorer.estimate(a, b) * self.scale) as f32).min(f32::MAX)
    }
}

impl provider::DataProvider for Graph {
    type Context = DefaultContext;
    type InternalId = u32;
    type ExternalId = u32;
    type Error = Infallible;
    type Guard = NoopGuard<u32>;

    fn to_internal_id(&self, _: &DefaultContext, node: &u32) -> Result<u32, Infallible> {
        Ok(*node)
    }

    fn to_external_id(&self, _: &DefaultContext, node: u32) -> Result<u32, Infallible> {
        Ok(node)
    }
}

/// An element is a node's number, since all vectors are in place from the start.
impl provider::SetElement<u32> for Graph {
    type SetError = Infallible;

    fn set_element(
        &self,
        _: &DefaultContext,
        node: &u32,
        _: u32,
    ) -> impl Future<Output = Result<NoopGuard<u32>, Infallible>> + Send {
        ready(Ok(NoopGuard::new(*node)))
    }
}

/// The strategy of all operations.
pub(super) struct InPlace;

impl<'a> glue::InsertStrategy<'a, Graph, u32> for InPlace {
    type SearchAccessor = Inserting<'a>;
    type SearchAccessorError = ANNError;
    type PruneStrategy = InPlace;

    fn insert_search_accessor(
        &'a self,
        graph: &'a Graph,
        _: &'a DefaultContext,
        node: u32,
    ) -> ANNResult<Inserting<'a>> {
        let entries = entry_nodes(node as usize).max(1);
        Ok(Inserting { graph, point: graph.point(node), entries, batch: Batch::new() })
    }

    fn prune_strategy(&self) -> InPlace {
        InPlace
    }
}

impl glue::PruneStrategy<Graph> for InPlace {
    type PruneAccessor<'a> = Pruning<'a>;
    type PruneAccessorError = ANNError;

    fn prune_accessor<'a>(
        &'a self,
        graph: &'a Graph,
        _: &'a DefaultContext,
        _: usize,
    ) -> ANNResult<Pruning<'a>> {
        Ok(Pruning(graph))
    }
}

/// The search for a new node's neighbours.
pub(super) struct Inserting<'a> {
    graph: &'a Graph,
    point: Point<'a>,
    entries: u32,
    batch: Batch<Point<'a>>,
}

impl provider::HasId for Inserting<'_> {
    type Id = u32;
}

impl glue::SearchAccessor for Inserting<'_> {
    fn starting_points(&self) -> impl Future<Output = ANNResult<Vec<u32>>> + Send {
        ready(Ok((0..self.entries).collect()))
    }

    /// `diskann` lengthens its search list by this number, to make up for starting points that are
    /// not data. Ours are data.
    fn num_starting_points(&self) -> impl Future<Output = ANNResult<usize>> + Send {
        ready(Ok(0))
    }

    fn start_point_distances<F>(
        &mut self,
        mut found: F,
    ) -> impl Future<Output = ANNResult<()>> + Send
    where
        F: FnMut(u32, f32) + Send,
    {
        for node in 0..self.entries {
            found(node, self.graph.score(self.point, self.graph.point(node)));
        }
        ready(Ok(()))
    }

    fn expand_beam<I, P, F>(
        &mut self,
        nodes: I,
        mut is_new: P,
        mut found: F,
    ) -> impl Future<Output = ANNResult<()>> + Send
    where
        I: Iterator<Item = u32> + Send,
        P: glue::HybridPredicate<u32> + Send + Sync,
        F: FnMut(u32, f32) + Send,
    {
        let graph = self.graph;
        for node in nodes {
            self.batch.select(&graph.list(node), |it| is_new.eval_mut(&it));
            for &(node, point) in
                self.batch.load(&graph.locations, |_, at| Some(graph.point_at(at)))
            {
                found(node, graph.score(self.point, point));
            }
        }
        ready(Ok(()))
    }
}

/// The choice of a node's edges among candidates.
#[derive(Clone, Copy)]
pub(super) struct Pruning<'a>(&'a Graph);

impl provider::HasId for Pruning<'_> {
    type Id = u32;
}

impl glue::PruneAccessor for Pruning<'_> {
    type Neighbors<'a>
        = Self
    where
        Self: 'a;
    type ElementRef<'a> = Point<'a>;
    type View<'a>
        = Self
    where
        Self: 'a;
    type Distance<'a>
        = Self
    where
        Self: 'a;

    fn neighbors(&mut self) -> Self {
        *self
    }

    fn fill<I>(&mut self, _: I) -> impl SendFuture<ANNResult<(Self, Self)>>
    where
        I: ExactSizeIterator<Item = u32> + Clone + Send + Sync,
    {
        ready(Ok((*self, *self)))
    }
}

impl workingset::View<u32> for Pruning<'_> {
    type ElementRef<'a> = Point<'a>;
    type Element<'a>
        = Point<'a>
    where
        Self: 'a;

    fn get(&self, node: u32) -> Option<Point<'_>> {
        Some(self.0.point(node))
    }
}

impl<'a> Reborrow<'a> for Point<'_> {
    type Target = Point<'a>;

    fn reborrow(&'a self) -> Point<'a> {
        *self
    }
}

impl DistanceFunction<Point<'_>, Point<'_>, f32> for Pruning<'_> {
    #[inline]
    fn evaluate_similarity(&self, a: Point<'_>, b: Point<'_>) -> f32 {
        self.0.score(a, b)
    }
}

impl provider::NeighborAccessor for Pruning<'_> {
    fn get_neighbors(
        &mut self,
        node: u32,
        neighbors: &mut AdjacencyList<u32>,
    ) -> impl Future<Output = ANNResult<()>> + Send {
        neighbors.overwrite_trusted(&self.0.list(node));
        ready(Ok(()))
    }
}

impl provider::NeighborAccessorMut for Pruning<'_> {
    fn set_neighbors(
        &mut self,
        node: u32,
        neighbors: &[u32],
    ) -> impl Future<Output = ANNResult<()>> + Send {
        neighbors.clone_into(&mut self.0.list(node));
        ready(Ok(()))
    }

    fn append_vector(
        &mut self,
        node: u32,
        neighbors: &[u32],
    ) -> impl Future<Output = ANNResult<()>> + Send {
        let mut list = self.0.list(node);
        // Another thread may have changed the list since `diskann` read it.
        for neighbor in neighbors {
            if list.len() < self.0.degree_max && !list.contains(neighbor) {
                list.push(*neighbor);
            }
        }
        ready(Ok(()))
    }
}
