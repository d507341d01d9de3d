//! A directed multigraph in compressed sparse row (CSR) form, in both directions.
//! Node IDs are byte strings, and nodes are numbered in the order of their IDs. The caller numbers
//! the edges, so filters and weights are arrays beside the graph and never rebuild it.

mod builder;
mod paths;
#[cfg(test)]
mod tests;
mod traversal;

pub use self::builder::{EDGES_MAX, GraphBuilder};
pub use self::paths::Path;
pub use self::traversal::{Direction, Reached, Traversal, TraversalError};

/// A node of one [`Graph`]. Nodes compare as their IDs do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Node(u32);

impl Node {
    fn index(self) -> usize {
        self.0 as usize
    }
}

/// An edge as it was added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Edge {
    /// The number that the caller gave it.
    pub number: u32,
    /// Where it starts.
    pub source: Node,
    /// Where it ends.
    pub target: Node,
}

/// An immutable graph. It takes 16 bytes per edge, and per node 16 bytes and its ID.
pub struct Graph {
    ids: Ids,
    outgoing: Adjacency,
    incoming: Adjacency,
}

impl Graph {
    /// The node with this ID, if any edge has it as an endpoint.
    pub fn find(&self, id: &[u8]) -> Option<Node> {
        let (mut low, mut high) = (0, self.node_count() as u32);
        while low < high {
            let middle = low.midpoint(high);
            match self.id(Node(middle)).cmp(id) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Equal => return Some(Node(middle)),
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        None
    }

    /// The ID of a node.
    pub fn id(&self, node: Node) -> &[u8] {
        self.ids.get(node)
    }

    /// The number of distinct endpoints.
    pub(crate) fn node_count(&self) -> usize {
        self.ids.ends.len()
    }

    /// All edges, by source.
    pub fn edges(&self) -> impl Iterator<Item = Edge> {
        (0..self.node_count() as u32).map(Node).flat_map(|source| {
            let links = self.outgoing.links(source).iter();
            links.map(move |link| Edge { number: link.edge, source, target: link.node })
        })
    }

    /// The size on the heap.
    pub fn bytes(&self) -> usize {
        self.ids.bytes() + self.outgoing.bytes() + self.incoming.bytes()
    }
}

/// The IDs of the nodes, one after the other.
#[derive(Default)]
struct Ids {
    text: Vec<u8>,
    ends: Vec<usize>,
}

impl Ids {
    fn get(&self, node: Node) -> &[u8] {
        let start = node.index().checked_sub(1).map_or(0, |previous| self.ends[previous]);
        &self.text[start..self.ends[node.index()]]
    }

    fn push(&mut self, id: &[u8]) -> Node {
        self.text.extend_from_slice(id);
        self.ends.push(self.text.len());
        Node(self.ends.len() as u32 - 1)
    }

    fn bytes(&self) -> usize {
        self.text.capacity() + self.ends.capacity() * size_of::<usize>()
    }
}

/// An edge, seen from one of its endpoints.
#[derive(Clone, Copy, Default)]
struct Link {
    /// The other endpoint.
    node: Node,
    edge: u32,
}

/// One direction. The links of node `n` are `links[starts[n]..starts[n + 1]]`.
struct Adjacency {
    starts: Box<[u32]>,
    links: Box<[Link]>,
}

impl Adjacency {
    fn links(&self, node: Node) -> &[Link] {
        &self.links[self.starts[node.index()] as usize..self.starts[node.index() + 1] as usize]
    }

    fn bytes(&self) -> usize {
        size_of_val(&*self.starts) + size_of_val(&*self.links)
    }
}
