//! The shortest loopless paths between two nodes: Yen's algorithm, as Lawler refined it, over the
//! bidirectional Dijkstra search of `pathfinding`. That crate's own `yen` can miss a path when
//! others tie, and keeps any number of candidates.

use std::cell::RefCell;
use std::ops::Add;

use hashbrown::HashSet;
use pathfinding::num_traits::Zero;
use pathfinding::prelude::dijkstra_bidirectional;

use super::traversal::Walk;
use super::{Node, Traversal, TraversalError};

/// What a search holds for a node that it has reached, in tables that may be half empty.
const BYTES_PER_NODE: usize = 96;
/// An entry of a search's queue. Each edge that it follows can add one.
const BYTES_PER_EDGE: usize = 16;

type NodeSet = HashSet<Node, foldhash::fast::FixedState>;

/// A sequence of distinct nodes. Of parallel edges it takes the cheapest.
#[derive(Clone, Debug, PartialEq)]
pub struct Path {
    /// The nodes, including the first and the last.
    pub nodes: Vec<Node>,
    /// The sum of the weights, from the first edge on.
    pub cost: f64,
}

/// The cheapest of the paths that share its nodes up to the index `fork`, and then go to none of
/// `excluded`. No path belongs to two candidates.
struct Candidate {
    path: Path,
    fork: usize,
    excluded: Vec<Node>,
}

impl Traversal<'_> {
    /// Up to `count` cheapest paths, cheapest first. Without `weights`, each edge costs 1. They are
    /// indexed by edge number, and must be neither negative nor NaN where the filter allows the edge.
    pub fn paths(
        &self,
        [from, to]: [Node; 2],
        count: usize,
        weights: Option<&[f64]>,
    ) -> Result<Vec<Path>, TraversalError> {
        let mut walk = Walk::new(self)?;
        walk.visit(from)?;
        walk.visit(to)?;
        let state = RefCell::new(State { walk, edges: 0, failure: None });
        // There are at most `count` paths and candidates, and each has a node at most once.
        let bytes_per_node = BYTES_PER_NODE + count * size_of::<Node>();
        let search = Search { traversal: *self, weights, to, bytes_per_node, state };
        let first = search.cheapest(from, &NodeSet::default(), &[])?;
        let first = first.map(|path| Candidate { path, fork: 0, excluded: Vec::new() });
        let (mut candidates, mut found) = (Vec::from_iter(first), Vec::new());
        while found.len() < count && !candidates.is_empty() {
            let best = candidates.remove(0);
            let costs = search.prefix_costs(&best.path.nodes);
            let wanted = count - found.len() - 1;
            if wanted > 0 {
                search.branch(&best, &costs, &mut candidates, wanted)?;
            }
            found.push(Path { cost: costs[costs.len() - 1], ..best.path });
        }
        // The searches add weights in another order, so their sums can be rounded differently.
        found.sort_by(|left, right| left.cost.total_cmp(&right.cost));
        Ok(found)
    }
}

struct Search<'a> {
    traversal: Traversal<'a>,
    weights: Option<&'a [f64]>,
    to: Node,
    bytes_per_node: usize,
    /// Both directions of a search update it.
    state: RefCell<State<'a>>,
}

struct State<'a> {
    walk: Walk<'a>,
    /// The edges that the current search has followed.
    edges: usize,
    /// A search cannot be aborted, so after a failure it is shown no more edges.
    failure: Option<TraversalError>,
}

impl Search<'_> {
    /// Divides the other paths of `parent` by where they leave it, and adds the cheapest of each part
    /// to `candidates`, which stay sorted and at most `wanted`.
    fn branch(
        &self,
        parent: &Candidate,
        costs: &[f64],
        candidates: &mut Vec<Candidate>,
        wanted: usize,
    ) -> Result<(), TraversalError> {
        let nodes = &parent.path.nodes;
        let mut root: NodeSet = nodes[..parent.fork].iter().copied().collect();
        for fork in parent.fork..nodes.len() - 1 {
            let mut excluded = vec![nodes[fork + 1]];
            if fork == parent.fork {
                excluded.extend(&parent.excluded);
            }
            if let Some(rest) = self.cheapest(nodes[fork], &root, &excluded)? {
                let cost = costs[fork] + rest.cost;
                let rank = candidates.partition_point(|other| other.path.cost <= cost);
                let path = Path { nodes: [&nodes[..fork], &rest.nodes].concat(), cost };
                candidates.insert(rank, Candidate { path, fork, excluded });
                candidates.truncate(wanted);
            }
            root.insert(nodes[fork]);
        }
        Ok(())
    }

    /// The cheapest path from `from` that avoids `root`, and whose second node is not `excluded`.
    fn cheapest(
        &self,
        from: Node,
        root: &NodeSet,
        excluded: &[Node],
    ) -> Result<Option<Path>, TraversalError> {
        let is_open = |tail: Node, head: Node| {
            !(root.contains(&tail)
                || root.contains(&head)
                || tail == from && excluded.contains(&head))
        };
        let forward = self.traversal;
        let backward = Traversal { direction: forward.direction.reversed(), ..forward };
        let found = dijkstra_bidirectional(
            &from,
            &self.to,
            |&tail| self.expand(&forward, tail, |head| is_open(tail, head)),
            |&head| self.expand(&backward, head, |tail| is_open(tail, head)),
        );
        let mut state = self.state.borrow_mut();
        state.edges = 0;
        match state.failure.take() {
            Some(failure) => Err(failure),
            None => Ok(found.map(|(nodes, cost)| Path { nodes, cost: cost.value() })),
        }
    }

    fn expand(
        &self,
        traversal: &Traversal,
        node: Node,
        is_open: impl Fn(Node) -> bool,
    ) -> Vec<(Node, Cost)> {
        let (state, mut next) = (&mut *self.state.borrow_mut(), Vec::new());
        if state.failure.is_some() {
            return next;
        }
        let followed = traversal.links(node).into_iter().flatten().try_for_each(|link| {
            let node_bytes = state.walk.visited_count as usize * self.bytes_per_node;
            state.walk.step(node_bytes + state.edges * BYTES_PER_EDGE)?;
            if traversal.allows(link.edge) && is_open(link.node) {
                state.walk.visit(link.node)?;
                state.edges += 1;
                next.push((link.node, Cost::new(self.weight(link.edge))));
            }
            Ok(())
        });
        state.failure = followed.err();
        next
    }

    /// The cost of the path up to each of its nodes.
    fn prefix_costs(&self, nodes: &[Node]) -> Vec<f64> {
        let mut costs = vec![0.0];
        for (index, pair) in nodes.windows(2).enumerate() {
            let links = self.traversal.links(pair[0]).into_iter().flatten();
            let parallel = links.filter(|it| it.node == pair[1] && self.traversal.allows(it.edge));
            let weight = parallel.map(|it| self.weight(it.edge)).fold(f64::INFINITY, f64::min);
            costs.push(costs[index] + weight);
        }
        costs
    }

    fn weight(&self, edge: u32) -> f64 {
        self.weights.map_or(1.0, |weights| weights[edge as usize])
    }
}

/// The bits of a double that is not negative, which are ordered as the doubles are.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Cost(u64);

impl Cost {
    fn new(value: f64) -> Self {
        // The sign of -0.0 would make it the largest cost.
        Self(value.abs().to_bits())
    }

    fn value(self) -> f64 {
        f64::from_bits(self.0)
    }
}

impl Add for Cost {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self::new(self.value() + other.value())
    }
}

impl Zero for Cost {
    fn zero() -> Self {
        Self(0)
    }

    fn is_zero(&self) -> bool {
        self.0 == 0
    }
}
