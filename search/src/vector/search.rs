//! A search of a snapshot with the help of an index. The graph is used for the rows that it can reach.
//! All other rows are scanned, and so is everything if the graph would be slower or finds too few.

use super::beam::{Beam, Limits};
use super::exact::{Hit, Nearest};
use super::index::{Index, Location};
use super::metric::{InvalidVector, Point};
use super::row_set::RowSet;
use super::vectors::{Segment, Vectors};

/// Following one node's edges costs about as much as scanning this many rows.
const ROWS_PER_EXPANSION: usize = 32;
/// A graph that has lost the vectors of more than one node in this many is not searched.
const MISSING_SHARE: usize = 4;

/// The size of the search list for `k` results.
pub fn default_list(k: usize) -> usize {
    k.saturating_mul(2).max(100)
}

/// What to search for, and in which rows.
#[derive(Clone, Copy, Debug)]
pub struct Search<'a> {
    /// The vector whose neighbours are wanted.
    pub query: &'a [f32],
    /// The number of rows wanted.
    pub k: usize,
    /// The size of the search list. A larger one gives better recall and takes longer.
    pub list: usize,
    /// All data files of the snapshot, including those where no row matches.
    pub segments: &'a [Segment<'a>],
}

/// The result of a search.
#[derive(Clone, Debug)]
pub struct Found {
    /// `k` rows by ascending distance, or all that match.
    pub hits: Vec<Hit>,
    /// Nodes of the graph that were compared with the query.
    pub visited_nodes: u64,
    /// Rows that were compared with the query without the graph.
    pub scanned_rows: u64,
}

/// A file of the index that the snapshot has too.
struct Shared<'a> {
    segment: usize,
    vectors: &'a Vectors,
    /// The rows that match and that the graph can reach.
    matches: RowSet,
}

/// An index, restricted to the files of one snapshot and the rows of one filter.
pub(super) struct View<'a> {
    pub(super) index: &'a Index,
    /// By the index's file number.
    files: Vec<Option<Shared<'a>>>,
}

impl<'a> View<'a> {
    /// The vector of a node whose first row is `first`, unless all its files have left the snapshot.
    #[inline]
    pub(super) fn point(&self, node: u32, first: Location) -> Option<Point<'a>> {
        self.point_at(first).or_else(|| self.point_of_duplicate(node))
    }

    #[inline]
    fn point_at(&self, at: Location) -> Option<Point<'a>> {
        Some(self.files[at.file as usize].as_ref()?.vectors.point(at.row))
    }

    #[cold]
    fn point_of_duplicate(&self, node: u32) -> Option<Point<'a>> {
        self.index.rows.of(node).find_map(|at| self.point_at(at))
    }

    pub(super) fn matches(&self, node: u32) -> bool {
        self.matching_rows(node).next().is_some()
    }

    fn matching_rows(&self, node: u32) -> impl Iterator<Item = (&Shared<'a>, u32)> {
        self.index.rows.of(node).filter_map(|Location { file, row }| {
            let file = self.files[file as usize].as_ref()?;
            file.matches.contains(row).then_some((file, row))
        })
    }

    /// The limits of a graph search, or `None` if a scan is the better method.
    fn limits(&self, search: &Search<'_>) -> Option<Limits> {
        let (mut matches, mut missing, rows) = (0, 0, self.index.rows());
        for (file, shared) in self.index.files.iter().zip(&self.files) {
            match shared {
                Some(shared) => matches += shared.matches.count(),
                None => missing += file.reachable.count(),
            }
        }
        let list = search.list.max(search.k);
        if search.k == 0 || matches <= list || missing > rows / MISSING_SHARE {
            return None;
        }
        let wanted = list.min(2 * search.k);
        let expansions = wanted.saturating_mul(rows) / matches;
        if expansions > list && expansions.saturating_mul(ROWS_PER_EXPANSION) > matches {
            return None;
        }
        // Where the filter excludes the query's surroundings, the search stops at a scan's cost.
        let visits = matches.max(list * self.index.parameters.degree as usize);
        Some(Limits { list, wanted, visits })
    }
}

impl Index {
    /// Finds the nearest matching rows of `search.segments`, which need not be the files that the
    /// index was built from.
    pub fn search(&self, search: &Search<'_>) -> Result<Found, InvalidVector> {
        let (metric, dimension) = (self.parameters.metric, self.dimension);
        metric.check(search.query, dimension)?;
        let mut nearest = Nearest::new(metric, search.query, search.k)?;
        let mut view = View { index: self, files: self.files.iter().map(|_| None).collect() };
        let (mut visited_nodes, mut scanned_rows) = (0, 0);
        for (number, segment) in search.segments.iter().enumerate() {
            let mut rows = segment.vectors.usable(metric, dimension, segment.rows);
            if let Some(file) = self.file_of(segment).filter(|it| view.files[*it].is_none()) {
                let mut matches = rows.clone();
                matches.intersect(&self.files[file].reachable);
                rows.subtract(&matches);
                view.files[file] =
                    Some(Shared { segment: number, vectors: segment.vectors, matches });
            }
            scanned_rows += nearest.scan_usable(number, segment.vectors, &rows);
        }
        let nodes = view.limits(search).and_then(|limits| {
            let mut beam = Beam::new(&view, &nearest, limits);
            let nodes = beam.run();
            visited_nodes = beam.visits() as u64;
            nodes
        });
        if let Some(nodes) = nodes {
            for node in nodes {
                for (file, row) in view.matching_rows(node).take(search.k) {
                    nearest.consider(file.segment, row, file.vectors.point(row));
                }
            }
        } else {
            for file in view.files.iter().flatten() {
                scanned_rows += nearest.scan_usable(file.segment, file.vectors, &file.matches);
            }
        }
        Ok(Found { hits: nearest.finish(), visited_nodes, scanned_rows })
    }

    /// The number of the indexed file that `segment` holds.
    pub(super) fn file_of(&self, segment: &Segment<'_>) -> Option<usize> {
        let file = self.files.binary_search_by(|it| it.path.as_str().cmp(segment.path)).ok()?;
        let shape = (self.files[file].rows as usize, self.dimension);
        (shape == (segment.vectors.len(), segment.vectors.dimension())).then_some(file)
    }
}
