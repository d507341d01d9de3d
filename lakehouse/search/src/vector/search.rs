//! A search of a snapshot with the help of an index. The graph is used for the rows that it can reach.
//! All other rows are scanned, and so is everything if the graph would be slower or finds too few.

use std::io;

use super::beam::{Beam, Guide, Limits, Outcome};
use super::column::Part;
use super::exact::{Hit, Nearest};
use super::index::{Index, Location};
use super::metric::InvalidVector;
use super::reader::{Reader, Row};
use super::row_set::RowSet;
use super::vectors::Segment;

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

/// Why [`Index::search_parts`] failed.
#[derive(Debug, thiserror::Error)]
pub enum SearchError {
    /// The query has no distance to the indexed vectors.
    #[error(transparent)]
    Query(#[from] InvalidVector),
    /// The floats of a quantised column could not be read.
    #[error(transparent)]
    Read(#[from] io::Error),
}

/// A file of the index that the snapshot has too.
struct Shared<'a> {
    segment: usize,
    reader: &'a Reader<'a>,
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
    pub(super) fn row(&self, node: u32, first: Location) -> Option<Row<'a>> {
        let (reader, row) = self.reader_at(first).or_else(|| self.reader_of(node))?;
        Some(reader.row(row))
    }

    #[inline]
    fn reader_at(&self, at: Location) -> Option<(&'a Reader<'a>, u32)> {
        Some((self.files[at.file as usize].as_ref()?.reader, at.row))
    }

    #[cold]
    fn reader_of(&self, node: u32) -> Option<(&'a Reader<'a>, u32)> {
        self.index.rows.of(node).find_map(|at| self.reader_at(at))
    }

    /// The exact score of a node that has a [`row`](Self::row).
    pub(super) fn score(&self, nearest: &Nearest, node: u32) -> io::Result<f64> {
        let (reader, row) = self.reader_of(node).expect("the node has a row");
        reader.score(nearest, row)
    }

    /// Adds a node's matching rows to `nearest` if they belong there.
    pub(super) fn consider(&self, nearest: &mut Nearest, node: u32) -> io::Result<()> {
        let mut rows = self.matching_rows(node).take(nearest.k);
        rows.try_for_each(|(file, row)| file.reader.consider(nearest, file.segment, row))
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
    fn limits(&self, k: usize, list: usize) -> Option<Limits> {
        let (mut matches, mut missing, rows) = (0, 0, self.index.rows());
        for (file, shared) in self.index.files.iter().zip(&self.files) {
            match shared {
                Some(shared) => matches += shared.matches.count(),
                None => missing += file.reachable.count(),
            }
        }
        let list = list.max(k);
        if k == 0 || matches <= list || missing > rows / MISSING_SHARE {
            return None;
        }
        let wanted = list.min(2 * k);
        let expansions = wanted.saturating_mul(rows) / matches;
        if expansions > list && expansions.saturating_mul(ROWS_PER_EXPANSION) > matches {
            return None;
        }
        // Where the filter excludes the query's surroundings, the search stops at a scan's cost.
        let visits = matches.max(list * self.index.parameters.degree as usize);
        Some(Limits { list, wanted, visits })
    }

    /// Fills the empty `nearest`, and returns the numbers of visited nodes and scanned rows.
    fn search(&self, nearest: &mut Nearest, list: usize) -> io::Result<(u64, u64)> {
        let (mut visited_nodes, mut scanned_rows) = (0, 0);
        if let Some(limits) = self.limits(nearest.k, list) {
            for guide in [Guide::Codes, Guide::Floats] {
                let mut beam = Beam::new(self, nearest, limits, guide);
                let outcome = beam.run()?;
                visited_nodes += beam.visits() as u64;
                match outcome {
                    Outcome::Found => return Ok((visited_nodes, 0)),
                    Outcome::TooFew => break,
                    Outcome::CodesTooCoarse => nearest.clear(),
                }
            }
        }
        for file in self.files.iter().flatten() {
            scanned_rows += file.reader.scan(nearest, file.segment, &file.matches)?;
        }
        Ok((visited_nodes, scanned_rows))
    }
}

impl Index {
    /// Finds the nearest matching rows of `search.segments`, which need not be the files that the
    /// index was built from.
    pub fn search(&self, search: &Search<'_>) -> Result<Found, InvalidVector> {
        let parts: Vec<Part<'_>> = search.segments.iter().map(Part::from).collect();
        self.search_parts(search.query, search.k, search.list, &parts).map_err(
            |error| match error {
                SearchError::Query(invalid) => invalid,
                SearchError::Read(_) => unreachable!("segments are in memory"),
            },
        )
    }

    /// [`search`](Self::search) for files that may be quantised. [`Search`] describes the arguments.
    pub fn search_parts(
        &self,
        query: &[f32],
        k: usize,
        list: usize,
        parts: &[Part<'_>],
    ) -> Result<Found, SearchError> {
        let (metric, dimension) = (self.parameters.metric, self.dimension);
        metric.check(query, dimension)?;
        let mut nearest = Nearest::new(metric, query, k)?;
        let readers: Vec<_> = parts.iter().map(|part| Reader::new(part, query)).collect();
        let mut view = View { index: self, files: self.files.iter().map(|_| None).collect() };
        let mut outside_graph = Vec::with_capacity(parts.len());
        for (segment, (part, reader)) in parts.iter().zip(&readers).enumerate() {
            let Some(reader) = reader else { continue };
            let mut rows = part.usable(metric, dimension);
            if let Some(file) = self.file_of(part).filter(|it| view.files[*it].is_none()) {
                let mut matches = rows.clone();
                matches.intersect(&self.files[file].reachable);
                rows.subtract(&matches);
                view.files[file] = Some(Shared { segment, reader, matches });
            }
            outside_graph.push((segment, reader, rows));
        }
        let (visited_nodes, mut scanned_rows) = view.search(&mut nearest, list)?;
        for (segment, reader, rows) in outside_graph {
            scanned_rows += reader.scan(&mut nearest, segment, &rows)?;
        }
        Ok(Found { hits: nearest.finish(), visited_nodes, scanned_rows })
    }

    /// The number of the indexed file that `part` holds.
    pub(super) fn file_of(&self, part: &Part<'_>) -> Option<usize> {
        let file = self.files.binary_search_by(|it| it.path.as_str().cmp(part.path)).ok()?;
        ((self.files[file].rows as usize, self.dimension) == part.shape()).then_some(file)
    }
}
