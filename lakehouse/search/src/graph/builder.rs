//! Collects edges and turns them into a [`Graph`].
//! Nodes get provisional numbers as they appear, and their final ones once all IDs can be sorted.

use std::hash::BuildHasher;

use foldhash::fast::FixedState;
use hashbrown::HashTable;

use super::{Adjacency, Graph, Ids, Link, Node};

/// With two new nodes for each edge, node numbers still fit into 32 bits.
pub const EDGES_MAX: u32 = u32::MAX / 2;

/// The source and target of an edge number that was not added.
const UNUSED: [Node; 2] = [Node(u32::MAX); 2];

/// A graph under construction.
pub struct GraphBuilder {
    ids: Ids,
    by_id: HashTable<Node>,
    /// The source and target of each edge number.
    endpoints: Vec<[Node; 2]>,
}

impl GraphBuilder {
    /// The memory of [`GraphBuilder::new`] and [`GraphBuilder::finish`] for each edge number.
    pub const BYTES_PER_EDGE: usize = size_of::<[Node; 2]>() + 2 * size_of::<Link>();

    /// A builder for the edge numbers below `edges`, which is at most [`EDGES_MAX`].
    pub fn new(edges: u32) -> Self {
        assert!(edges <= EDGES_MAX);
        let endpoints = vec![UNUSED; edges as usize];
        Self { ids: Ids::default(), by_id: HashTable::new(), endpoints }
    }

    /// Adds an edge. Numbers may come in any order, and may be left out.
    pub fn add(&mut self, number: u32, source: &[u8], target: &[u8]) {
        self.endpoints[number as usize] = [self.node(source), self.node(target)];
    }

    /// The most memory that the builder takes if it is finished now.
    pub fn peak_bytes(&self) -> usize {
        // Sorting copies the IDs. It and the adjacency lists take four more numbers per node.
        let nodes = 2 * self.ids.bytes() + 4 * (self.ids.ends.len() + 1) * size_of::<Node>();
        nodes + self.by_id.allocation_size() + self.endpoints.len() * Self::BYTES_PER_EDGE
    }

    /// The graph. It depends only on the edges, not on the order in which they were added.
    pub fn finish(self) -> Graph {
        let Self { ids: unsorted, mut endpoints, .. } = self;
        let count = unsorted.ends.len();
        let mut order: Vec<Node> = (0..count as u32).map(Node).collect();
        order.sort_unstable_by_key(|node| unsorted.get(*node));
        let mut ids =
            Ids { text: Vec::with_capacity(unsorted.text.len()), ends: Vec::with_capacity(count) };
        let mut renumbered = vec![Node::default(); count];
        for node in order {
            renumbered[node.index()] = ids.push(unsorted.get(node));
        }
        for pair in endpoints.iter_mut().filter(|pair| **pair != UNUSED) {
            *pair = pair.map(|node| renumbered[node.index()]);
        }
        let [outgoing, incoming] = [0, 1].map(|side| adjacency(&endpoints, side, count));
        Graph { ids, outgoing, incoming }
    }

    fn node(&mut self, id: &[u8]) -> Node {
        let hash = |id: &[u8]| FixedState::default().hash_one(id);
        if let Some(node) = self.by_id.find(hash(id), |node| self.ids.get(*node) == id) {
            return *node;
        }
        let node = self.ids.push(id);
        self.by_id.insert_unique(hash(id), node, |node| hash(self.ids.get(*node)));
        node
    }
}

/// Groups the edges by their endpoint `side` with a counting sort.
fn adjacency(endpoints: &[[Node; 2]], side: usize, nodes: usize) -> Adjacency {
    let edges = || endpoints.iter().enumerate().filter(|(_, pair)| **pair != UNUSED);
    let mut starts = vec![0_u32; nodes + 1].into_boxed_slice();
    for (_, pair) in edges() {
        starts[pair[side].index()] += 1;
    }
    let mut total = 0;
    for start in &mut starts {
        total += *start;
        *start = total;
    }
    // Each list is filled from its end, which moves its offset to its start.
    let mut links = vec![Link::default(); total as usize].into_boxed_slice();
    for (edge, pair) in edges().rev() {
        let start = &mut starts[pair[side].index()];
        *start -= 1;
        links[*start as usize] = Link { node: pair[1 - side], edge: edge as u32 };
    }
    Adjacency { starts, links }
}
