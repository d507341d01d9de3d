//! The edges of nodes, and the nodes within some hops.
//! Every traversal counts the nodes that it visits, and regularly reports its memory to a
//! checkpoint that can stop it.

use std::error::Error;

use super::{Edge, Graph, Link, Node};
use crate::vector::RowSet;

/// Edges that are examined between two calls of the checkpoint: some tens of microseconds.
const STEPS_PER_CHECKPOINT: usize = 4096;

/// Is told how many bytes a traversal holds. An error stops the traversal.
pub(crate) type Checkpoint<'a> = &'a dyn Fn(usize) -> Result<(), Box<dyn Error + Send + Sync>>;

/// Which way edges are followed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From source to target.
    Out,
    /// From target to source.
    In,
    /// Either way.
    Both,
}

impl Direction {
    pub(super) fn reversed(self) -> Self {
        match self {
            Self::Out => Self::In,
            Self::In => Self::Out,
            Self::Both => Self::Both,
        }
    }
}

/// Why a traversal has no result.
#[derive(Debug, thiserror::Error)]
pub enum TraversalError {
    /// It exceeded [`Traversal::visited_nodes_max`].
    #[error("the traversal visits too many nodes")]
    TooManyNodes,
    /// The checkpoint returned this error.
    #[error("the traversal was stopped")]
    Stopped(#[source] Box<dyn Error + Send + Sync>),
}

/// A node and its distance from the nearest start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reached {
    /// The number of edges on a shortest way to it.
    pub distance: u32,
    /// The node.
    pub node: Node,
}

/// A view of a graph, and the limits for traversing it.
#[derive(Clone, Copy)]
pub struct Traversal<'a> {
    /// The graph.
    pub graph: &'a Graph,
    /// Which way its edges are followed.
    pub direction: Direction,
    /// The numbers of the edges that may be followed. `None` allows all.
    pub filter: Option<&'a RowSet>,
    /// The most distinct nodes that one call may visit, including those that it is given.
    pub visited_nodes_max: u64,
    /// Accounts for memory, and cancels.
    pub checkpoint: Checkpoint<'a>,
}

impl Traversal<'_> {
    /// The edges of `nodes`, ordered by number. An edge between two of them appears once.
    pub fn neighbors(&self, nodes: &[Node]) -> Result<Vec<Edge>, TraversalError> {
        let (mut walk, mut edges) = (Walk::new(self)?, Vec::new());
        let mut distinct = Vec::new();
        for &node in nodes {
            distinct.extend(walk.visit(node)?.then_some(node));
        }
        for node in distinct {
            for (is_outgoing, links) in [true, false].into_iter().zip(self.links(node)) {
                for link in links {
                    walk.step(edges.capacity() * size_of::<Edge>())?;
                    if self.allows(link.edge) {
                        walk.visit(link.node)?;
                        let (source, target) =
                            if is_outgoing { (node, link.node) } else { (link.node, node) };
                        edges.push(Edge { number: link.edge, source, target });
                    }
                }
            }
        }
        edges.sort_unstable_by_key(|edge| edge.number);
        edges.dedup();
        Ok(edges)
    }

    /// The nodes at a distance of 1 to `hops` from `starts`, ordered by distance and ID. The search
    /// goes no further once it has more than `enough` nodes, so the result is then a prefix.
    pub fn hops(
        &self,
        starts: &[Node],
        hops: u32,
        enough: usize,
    ) -> Result<Vec<Reached>, TraversalError> {
        let (mut walk, mut reached) = (Walk::new(self)?, Vec::new());
        for &node in starts {
            reached.extend(walk.visit(node)?.then_some(Reached { distance: 0, node }));
        }
        let start_count = reached.len();
        let mut level = 0..start_count;
        for distance in 1..=hops {
            if reached.len() - start_count > enough {
                break;
            }
            for index in level.clone() {
                for link in self.links(reached[index].node).into_iter().flatten() {
                    walk.step(reached.capacity() * size_of::<Reached>())?;
                    if self.allows(link.edge) && walk.visit(link.node)? {
                        reached.push(Reached { distance, node: link.node });
                    }
                }
            }
            level = level.end..reached.len();
            reached[level.clone()].sort_unstable_by_key(|found| found.node);
        }
        reached.drain(..start_count);
        Ok(reached)
    }

    /// Whether an edge passes the filter.
    pub fn allows(&self, edge: u32) -> bool {
        self.filter.is_none_or(|filter| filter.contains(edge))
    }

    /// The outgoing and the incoming links that the direction includes, before the filter.
    pub(super) fn links(&self, node: Node) -> [&[Link]; 2] {
        let Graph { outgoing, incoming, .. } = self.graph;
        match self.direction {
            Direction::Out => [outgoing.links(node), &[]],
            Direction::In => [&[], incoming.links(node)],
            Direction::Both => [outgoing.links(node), incoming.links(node)],
        }
    }
}

/// Enforces the limits of one call.
pub(super) struct Walk<'a> {
    checkpoint: Checkpoint<'a>,
    visited: RowSet,
    pub(super) visited_count: u64,
    visited_max: u64,
    steps: usize,
}

impl<'a> Walk<'a> {
    pub(super) fn new(traversal: &Traversal<'a>) -> Result<Self, TraversalError> {
        let Traversal { graph, checkpoint, visited_nodes_max: visited_max, .. } = *traversal;
        checkpoint(graph.node_count().div_ceil(8)).map_err(TraversalError::Stopped)?;
        let visited = RowSet::none(graph.node_count());
        Ok(Self { checkpoint, visited, visited_count: 0, visited_max, steps: 0 })
    }

    /// Returns whether this is the first visit of the node.
    pub(super) fn visit(&mut self, node: Node) -> Result<bool, TraversalError> {
        if self.visited.contains(node.0) {
            return Ok(false);
        }
        if self.visited_count == self.visited_max {
            return Err(TraversalError::TooManyNodes);
        }
        self.visited.insert(node.0);
        self.visited_count += 1;
        Ok(true)
    }

    /// Counts an edge that is examined while the traversal holds `bytes`.
    pub(super) fn step(&mut self, bytes: usize) -> Result<(), TraversalError> {
        self.steps += 1;
        if !self.steps.is_multiple_of(STEPS_PER_CHECKPOINT) {
            return Ok(());
        }
        (self.checkpoint)(self.visited.bytes() + bytes).map_err(TraversalError::Stopped)
    }
}
