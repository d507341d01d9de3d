//! Fetches the vectors of a node's neighbours, for searches and for builds.
//!
//! Both spend most of their time waiting for memory, and safe Rust has no prefetch instruction. Each
//! step here is a short loop of independent loads, so that the processor overlaps their cache misses.

use std::hint::black_box;

use super::index::Location;
use super::metric::Point;

/// 32-bit values in a cache line.
pub(super) const LINE: usize = 16;

/// Buffers that are reused for every node.
#[derive(Default)]
pub(super) struct Batch<'a> {
    nodes: Vec<u32>,
    locations: Vec<Location>,
    points: Vec<(u32, Point<'a>)>,
}

impl<'a> Batch<'a> {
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

    /// The selected nodes that have a vector, which is then in the cache. `locations` is by node.
    #[inline]
    pub(super) fn load(
        &mut self,
        locations: &[Location],
        point: impl Fn(u32, Location) -> Option<Point<'a>>,
    ) -> &[(u32, Point<'a>)] {
        self.locations.clear();
        self.locations.extend(self.nodes.iter().map(|node| locations[*node as usize]));
        self.points.clear();
        for (&node, &at) in self.nodes.iter().zip(&self.locations) {
            if let Some(point) = point(node, at) {
                self.points.push((node, point));
            }
        }
        // One load from each vector comes first, so that their page walks overlap too.
        let vectors = || self.points.iter().map(|it| it.1.values);
        let mut bits = vectors().fold(0, |bits, vector| bits ^ vector[0].to_bits());
        for vector in vectors() {
            bits = vector.chunks_exact(LINE).fold(bits, |bits, line| bits ^ line[0].to_bits());
        }
        black_box(bits);
        &self.points
    }
}
