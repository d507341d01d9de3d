//! The best-first search of the graph. It passes through all nodes, whether they match or not.
//! It ends when no unexpanded node is among the nearest `list` nodes or nearer than the last of the
//! `wanted` matches, so a selective filter widens it.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::batch::{Batch, LINE};
use super::exact::Nearest;
use super::index::entry_nodes;
use super::row_set::RowSet;
use super::search::View;

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// The nearest nodes that are all expanded.
    pub(super) list: usize,
    /// The matching nodes to find.
    pub(super) wanted: usize,
    /// The search fails after comparing this many nodes.
    pub(super) visits: usize,
}

/// The upper half of a score's bits, then a node. Candidates order by score, to six digits.
type Candidate = u64;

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
    query: &'a Nearest,
    visits_max: usize,
    visits: usize,
    visited: RowSet,
    unexpanded: BinaryHeap<Reverse<Candidate>>,
    nearest: Best,
    matches: Best,
    batch: Batch<'a>,
}

impl<'a> Beam<'a> {
    pub(super) fn new(view: &'a View<'a>, query: &'a Nearest, limits: Limits) -> Beam<'a> {
        Beam {
            view,
            query,
            visits_max: limits.visits,
            visits: 0,
            visited: RowSet::none(view.index.nodes()),
            unexpanded: BinaryHeap::with_capacity(4 * limits.list),
            nearest: Best::new(limits.list),
            matches: Best::new(limits.wanted),
            batch: Batch::default(),
        }
    }

    /// The `wanted` nearest matching nodes, nearest first, or `None` if fewer were found.
    pub(super) fn run(&mut self) -> Option<Vec<u32>> {
        let index = self.view.index;
        self.visit(&(0..entry_nodes(index.nodes())).collect::<Vec<_>>());
        while let Some(Reverse(candidate)) = self.unexpanded.pop()
            && candidate <= self.nearest.bound.max(self.matches.bound)
        {
            if self.visits > self.visits_max {
                return None;
            }
            self.visit(index.neighbors(candidate as u32));
        }
        let found = std::mem::take(&mut self.matches.heap).into_sorted_vec();
        (found.len() == self.matches.capacity).then(|| found.iter().map(|it| *it as u32).collect())
    }

    /// The number of nodes compared with the query.
    pub(super) fn visits(&self) -> usize {
        self.visits
    }

    fn visit(&mut self, nodes: &[u32]) {
        let view = self.view;
        self.batch.select(nodes, |node| self.visited.insert(node));
        // The edges of the node that is likely to be next arrive while the vectors do.
        if let Some(Reverse(next)) = self.unexpanded.peek() {
            let lines = view.index.neighbors(*next as u32).chunks(LINE);
            std::hint::black_box(lines.fold(0, |bits, line| bits ^ line[0]));
        }
        let points = self.batch.load(&view.index.rows.first, |node, at| view.point(node, at));
        self.visits += points.len();
        for &(node, point) in points {
            let candidate = self.query.estimate(point).to_bits() >> 32 << 32 | u64::from(node);
            if candidate >= self.nearest.bound.max(self.matches.bound) {
                continue;
            }
            self.unexpanded.push(Reverse(candidate));
            if candidate < self.nearest.bound {
                self.nearest.add(candidate);
            }
            if candidate < self.matches.bound && self.view.matches(node) {
                self.matches.add(candidate);
            }
        }
    }
}
