//! A Vamana graph in memory. A node stands for one distinct vector and lists the rows that hold it.
//! Nodes are numbered in the random order of their insertion, so the first ones are a sample of the
//! data. Searches start from those.

use super::metric::Metric;
use super::row_set::RowSet;

const DEGREE_MAX: u32 = 512;
const BUILD_LIST_MAX: u32 = 4096;
const ALPHA_MAX: f32 = 4.0;

/// How a graph is built. The names are those of the DiskANN paper's R, L and α.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Parameters {
    /// The distance that the graph is built for.
    pub metric: Metric,
    /// The most edges out of a node.
    pub degree: u32,
    /// The size of the search list that finds a new node's neighbours.
    pub build_list: u32,
    /// Larger values keep more edges. It applies to squared Euclidean and to cosine distances.
    pub alpha: f32,
}

impl Default for Parameters {
    fn default() -> Parameters {
        Parameters { metric: Metric::default(), degree: 64, build_list: 100, alpha: 1.2 }
    }
}

impl Parameters {
    /// Says which parameter is out of range, if any.
    pub fn check(&self) -> Result<(), String> {
        let Parameters { degree, build_list, alpha, .. } = *self;
        if !(2..=DEGREE_MAX).contains(&degree) {
            return Err(format!("degree must be from 2 to {DEGREE_MAX}, not {degree}"));
        }
        if !(1..=BUILD_LIST_MAX).contains(&build_list) {
            return Err(format!("build_list must be from 1 to {BUILD_LIST_MAX}, not {build_list}"));
        }
        if !(1.0..=ALPHA_MAX).contains(&alpha) {
            return Err(format!("alpha must be from 1 to {ALPHA_MAX}, not {alpha}"));
        }
        Ok(())
    }
}

/// A row, by the position of its file in the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Location {
    pub(super) file: u32,
    pub(super) row: u32,
}

/// The rows of each node.
#[derive(Debug, Default)]
pub(super) struct NodeRows {
    /// One row for each node.
    pub(super) first: Vec<Location>,
    /// All further rows, ordered by node.
    pub(super) duplicates: Vec<(u32, Location)>,
}

impl NodeRows {
    pub(super) fn of(&self, node: u32) -> impl Iterator<Item = Location> + '_ {
        // Lazy, because most callers stop at the first row.
        let duplicates = std::iter::once(()).flat_map(move |()| {
            let from = &self.duplicates[self.duplicates.partition_point(|it| it.0 < node)..];
            from.iter().take_while(move |it| it.0 == node).map(|it| it.1)
        });
        std::iter::once(self.first[node as usize]).chain(duplicates)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = Location> + '_ {
        self.first.iter().copied().chain(self.duplicates.iter().map(|it| it.1))
    }
}

#[derive(Debug)]
pub(super) struct File {
    pub(super) path: String,
    /// The number of its rows, indexed or not.
    pub(super) rows: u32,
    /// The rows that a search of the graph can reach. All others must be scanned.
    pub(super) reachable: RowSet,
}

/// The graph over one column of one snapshot. It holds no vectors.
#[derive(Debug)]
pub struct Index {
    pub(super) parameters: Parameters,
    pub(super) field_id: i32,
    pub(super) snapshot_id: i64,
    pub(super) dimension: usize,
    /// Ordered by path.
    pub(super) files: Vec<File>,
    pub(super) rows: NodeRows,
    /// Where each node's neighbours start in `edges`, and where the last one's end.
    pub(super) offsets: Vec<usize>,
    pub(super) edges: Vec<u32>,
}

impl Index {
    /// What it was built with.
    pub fn parameters(&self) -> Parameters {
        self.parameters
    }

    /// The Iceberg field ID of the column.
    pub fn field_id(&self) -> i32 {
        self.field_id
    }

    /// The snapshot that it was built from.
    pub fn snapshot_id(&self) -> i64 {
        self.snapshot_id
    }

    /// The number of components of each vector.
    pub fn dimension(&self) -> usize {
        self.dimension
    }

    /// The number of distinct vectors.
    pub fn nodes(&self) -> usize {
        self.rows.first.len()
    }

    /// The number of indexed rows.
    pub fn rows(&self) -> usize {
        self.nodes() + self.rows.duplicates.len()
    }

    /// The number of indexed rows that no path in the graph leads to. Every search scans them.
    pub fn unreachable_rows(&self) -> usize {
        self.rows() - self.files.iter().map(|file| file.reachable.count()).sum::<usize>()
    }

    /// The number of directed edges.
    pub fn edges(&self) -> usize {
        self.edges.len()
    }

    /// The paths of the data files, in ascending order.
    pub fn files(&self) -> impl ExactSizeIterator<Item = &str> {
        self.files.iter().map(|file| file.path.as_str())
    }

    /// The memory that it takes.
    pub fn bytes(&self) -> usize {
        let file_bytes = |it: &File| size_of::<File>() + it.path.len() + it.reachable.bytes();
        size_of::<Index>()
            + self.files.iter().map(file_bytes).sum::<usize>()
            + self.rows.first.capacity() * size_of::<Location>()
            + self.rows.duplicates.capacity() * size_of::<(u32, Location)>()
            + self.offsets.capacity() * size_of::<usize>()
            + self.edges.capacity() * size_of::<u32>()
    }

    #[inline]
    pub(super) fn neighbors(&self, node: u32) -> &[u32] {
        &self.edges[self.offsets[node as usize]..self.offsets[node as usize + 1]]
    }

    /// Fills in each file's `reachable`, which must be empty.
    pub(super) fn with_reachable_rows(mut self) -> Index {
        let mut reached = RowSet::all(entry_nodes(self.nodes()) as usize);
        let mut pending: Vec<u32> = reached.iter().collect();
        while let Some(node) = pending.pop() {
            pending.extend(self.neighbors(node).iter().filter(|it| reached.insert(**it)));
            for Location { file, row } in self.rows.of(node) {
                self.files[file as usize].reachable.insert(row);
            }
        }
        self
    }
}

/// Searches of a graph with this many nodes start from the nodes below the returned number.
///
/// They stay in the processor's cache, and the nearest of them is usually in the query's cluster.
pub(super) fn entry_nodes(nodes: usize) -> u32 {
    nodes.isqrt() as u32
}
