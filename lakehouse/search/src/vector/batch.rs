//! Fetches the vectors of a node's neighbours, for searches and for builds.
//!
//! Both spend most of their time waiting for memory. Each step here is a short loop of independent
//! loads, so that the processor overlaps their cache misses.

use std::hint::black_box;

use prefetch_index::prefetch_index;

use super::index::Location;
use super::metric::Point;

pub(super) const LINE_BYTES: usize = 64;
/// 32-bit values in a cache line.
pub(super) const LINE: usize = LINE_BYTES / 4;

/// Starts to fetch `values` into the cache, without waiting for them.
#[inline]
pub(super) fn prefetch<T>(values: &[T]) {
    let line = LINE_BYTES / size_of::<T>();
    (0..values.len().div_ceil(line)).for_each(|at| prefetch_index(values, at * line));
    // They need not start where a line does.
    prefetch_index(values, values.len().saturating_sub(1));
}

/// A vector that can be brought into the cache. The results only keep the loads from being removed.
pub(super) trait Fetch {
    fn load_start(&self) -> u32;
    fn load_lines(&self) -> u32;
}

impl Fetch for Point<'_> {
    #[inline]
    fn load_start(&self) -> u32 {
        self.values[0].to_bits()
    }

    #[inline]
    fn load_lines(&self) -> u32 {
        self.values.chunks_exact(LINE).fold(0, |bits, line| bits ^ line[0].to_bits())
    }
}

/// Buffers that are reused for every node.
pub(super) struct Batch<P> {
    nodes: Vec<u32>,
    locations: Vec<Location>,
    points: Vec<(u32, P)>,
}

impl<P: Fetch> Batch<P> {
    pub(super) fn new() -> Batch<P> {
        Batch { nodes: Vec::new(), locations: Vec::new(), points: Vec::new() }
    }

    /// Starts a batch with those of `nodes` for which `is_new` holds.
    #[inline]
    pub(super) fn select(&mut self, nodes: &[u32], mut is_new: impl FnMut(u32) -> bool) {
        self.nodes.resize(nodes.len(), 0);
        let mut count = 0;
        // Without a branch, which could not be predicted.
        for &node in nodes {
            self.nodes[count] = node;
            count += usize::from(is_new(node));
        }
        self.nodes.truncate(count);
    }

    /// The selected nodes that have a vector. Floats are then in the cache. `locations` is by node.
    #[inline]
    pub(super) fn load(
        &mut self,
        locations: &[Location],
        point: impl Fn(u32, Location) -> Option<P>,
    ) -> &[(u32, P)] {
        self.locations.clear();
        self.locations.extend(self.nodes.iter().map(|node| locations[*node as usize]));
        self.points.clear();
        for (&node, &at) in self.nodes.iter().zip(&self.locations) {
            if let Some(point) = point(node, at) {
                self.points.push((node, point));
            }
        }
        // One load from each vector comes first, so that their page walks overlap too.
        black_box(self.points.iter().fold(0, |bits, it| bits ^ it.1.load_start()));
        black_box(self.points.iter().fold(0, |bits, it| bits ^ it.1.load_lines()));
        &self.points
    }
}
