//! The best-first search of the graph. It passes through all nodes, whether they match or not.
//! It ends when no unexpanded node is among the nearest `list` nodes or nearer than the last of the
//! `wanted` matches, so a selective filter widens it.
//!
//! Quantised nodes are ordered by their codes. Afterwards, every visited match whose error bound
//! allows it to be among the nearest rows is ranked by its floats. If that promotes a node from far
//! behind, the codes are too coarse for this query and may have led the search astray. The caller
//! then repeats it with [`Guide::Floats`].

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;

use super::batch::{Batch, prefetch};
use super::code::Estimate;
use super::exact::Nearest;
use super::index::entry_nodes;
use super::reader::Row;
use super::row_set::RowSet;
use super::search::View;

/// Codes that are being fetched while one is compared.
const CODES_AHEAD: usize = 4;
/// Estimates that a search has space for at first.
const ESTIMATES: usize = 2048;

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// The nearest nodes that are all expanded.
    pub(super) list: usize,
    /// The matching nodes to find.
    pub(super) wanted: usize,
    /// The search fails after comparing this many nodes.
    pub(super) visits: usize,
}

/// What orders quantised nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Guide {
    Codes,
    /// Codes only rule nodes out.
    Floats,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Found,
    /// Fewer than the wanted matches were found within the limit of visits. No row was added.
    TooFew,
    /// Some rows were added, but nearer ones may have been missed.
    CodesTooCoarse,
}

/// The upper half of a score's bits, then a node. Candidates order by score, to six digits.
type Candidate = u64;

#[inline]
fn candidate(score: f64, node: u32) -> Candidate {
    score.to_bits() >> 32 << 32 | u64::from(node)
}

/// The nearest candidates so far.
struct Best {
    heap: BinaryHeap<Candidate>,
    capacity: usize,
    /// The farthest of them, once there are `capacity`.
    bound: Candidate,
}

impl Best {
    fn new(capacity: usize) -> Best {
        Best { heap: BinaryHeap::with_capacity(capacity), capacity, bound: Candidate::MAX }
    }

    /// Adds a candidate that is nearer than `bound`.
    fn add(&mut self, candidate: Candidate) {
        if self.heap.len() < self.capacity {
            self.heap.push(candidate);
        } else if let Some(mut farthest) = self.heap.peek_mut() {
            *farthest = candidate;
        }
        if self.heap.len() == self.capacity {
            self.bound = self.heap.peek().copied().unwrap_or_default();
        }
    }
}

pub(super) struct Beam<'a> {
    view: &'a View<'a>,
    query: &'a mut Nearest,
    guide: Guide,
    visits_max: usize,
    visits: usize,
    visited: RowSet,
    unexpanded: BinaryHeap<Reverse<Candidate>>,
    nearest: Best,
    matches: Best,
    /// The nodes that were ordered by their codes.
    estimated: Vec<(Candidate, Estimate)>,
    /// Those of a batch that are within the bound.
    accepted: Vec<Candidate>,
    batch: Batch<Row<'a>>,
}

impl<'a> Beam<'a> {
    pub(super) fn new(
        view: &'a View<'a>,
        query: &'a mut Nearest,
        limits: Limits,
        guide: Guide,
    ) -> Beam<'a> {
        Beam {
            view,
            query,
            guide,
            visits_max: limits.visits,
            visits: 0,
            visited: RowSet::none(view.index.nodes()),
            unexpanded: BinaryHeap::with_capacity(4 * limits.list),
            nearest: Best::new(limits.list),
            matches: Best::new(limits.wanted),
            estimated: Vec::with_capacity(ESTIMATES),
            accepted: Vec::new(),
            batch: Batch::new(),
        }
    }

    /// Adds the nearest matching rows to the query.
    pub(super) fn run(&mut self) -> io::Result<Outcome> {
        let index = self.view.index;
        self.visit(&(0..entry_nodes(index.nodes())).collect::<Vec<_>>())?;
        while let Some(Reverse(candidate)) = self.unexpanded.pop()
            && candidate <= self.bound()
        {
            if self.visits > self.visits_max {
                return Ok(Outcome::TooFew);
            }
            self.visit(index.neighbors(candidate as u32))?;
        }
        if self.matches.heap.len() < self.matches.capacity {
            return Ok(Outcome::TooFew);
        }
        self.rank()
    }

    fn rank(&mut self) -> io::Result<Outcome> {
        for candidate in std::mem::take(&mut self.matches.heap).into_sorted_vec() {
            self.view.consider(self.query, candidate as u32)?;
        }
        let farthest = self.query.farthest();
        self.estimated.retain(|&(candidate, estimate)| {
            estimate.lower_bound() <= farthest
                && candidate > self.matches.bound
                && self.view.matches(candidate as u32)
        });
        self.estimated.sort_unstable_by_key(|it| it.0);
        // Good codes also swap a few nodes that are almost equally near.
        let place_max = 2 * self.query.k + 2;
        for (place, &(candidate, _)) in (self.matches.capacity..).zip(&self.estimated) {
            let farthest = self.query.farthest();
            self.view.consider(self.query, candidate as u32)?;
            if place > place_max && self.query.farthest() < farthest {
                return Ok(Outcome::CodesTooCoarse);
            }
        }
        Ok(Outcome::Found)
    }

    /// The number of nodes compared with the query.
    pub(super) fn visits(&self) -> usize {
        self.visits
    }

    fn visit(&mut self, nodes: &[u32]) -> io::Result<()> {
        let view = self.view;
        self.batch.select(nodes, |node| self.visited.insert(node));
        // The edges of the node that is likely to be next arrive while the vectors do.
        if let Some(Reverse(next)) = self.unexpanded.peek() {
            prefetch(view.index.neighbors(*next as u32));
        }
        self.compare()?;
        for &candidate in &self.accepted {
            if candidate >= self.bound() {
                continue;
            }
            let node = candidate as u32;
            prefetch(&view.index.offsets[node as usize..][..2]);
            self.unexpanded.push(Reverse(candidate));
            if candidate < self.nearest.bound {
                self.nearest.add(candidate);
            }
            if candidate < self.matches.bound && self.view.matches(node) {
                self.matches.add(candidate);
            }
        }
        Ok(())
    }

    /// A farther candidate is not expanded.
    fn bound(&self) -> Candidate {
        self.nearest.bound.max(self.matches.bound)
    }

    /// Fills `accepted` from the selected nodes.
    fn compare(&mut self) -> io::Result<()> {
        let (view, bound) = (self.view, self.bound());
        let rows = self.batch.load(&view.index.rows.first, |node, at| view.row(node, at));
        self.visits += rows.len();
        let fetch = |at: usize| {
            if let Some((_, Row::Code { code, .. })) = rows.get(at) {
                prefetch(code);
            }
        };
        (0..CODES_AHEAD).for_each(fetch);
        self.accepted.resize(rows.len(), 0);
        let mut count = 0;
        for (at, &(node, row)) in rows.iter().enumerate() {
            fetch(at + CODES_AHEAD);
            let score = match row {
                Row::Floats(point) => self.query.estimate(point),
                Row::Code { code, scale, query } => {
                    let estimate = query.estimate(code, scale);
                    if self.guide == Guide::Codes {
                        self.estimated.push((candidate(estimate.score, node), estimate));
                        estimate.score
                    } else if candidate(estimate.lower_bound(), node) < bound {
                        view.score(self.query, node)?
                    } else {
                        continue;
                    }
                }
            };
            // Without a branch, so that the next comparison does not wait for this one.
            self.accepted[count] = candidate(score, node);
            count += usize::from(candidate(score, node) < bound);
        }
        self.accepted.truncate(count);
        Ok(())
    }
}
