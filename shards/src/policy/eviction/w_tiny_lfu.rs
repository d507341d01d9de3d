//! W-TinyLFU (Einziger, Friedman and Manes, "TinyLFU: A Highly Efficient Cache Admission Policy", ACM ToS 2017), with
//! weighted blocks.
//!
//! A new block enters a window of 1 % of the resident bytes. A block that leaves the window is a candidate: it competes
//! with the main part's next victim, and the block with the lower count in a frequency sketch is evicted. While nothing
//! has to be evicted, every candidate stays. The main part is a segmented LRU, in which a read moves a block to the
//! protected segment, of up to four fifths of the main part.

use super::queue::{Nodes, Queue};
use super::{Eviction, Place};
use crate::policy::sketch::{Key, Sketch};
use crate::store::BlockId;

/// The window holds 1 % of the resident bytes. It always keeps its newest block, which may still be filling.
const WINDOW_DIVISOR: u64 = 100;
/// The protected segment's fraction of the main part, as numerator and denominator.
const PROTECTED_PARTS: (u64, u64) = (4, 5);

/// The queue that a block is in.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Part {
    #[default]
    Window,
    /// Has left the window, and may have to compete with the main part's victim.
    Candidates,
    /// In the main part, and not read there yet, or not recently.
    Probation,
    Protected,
}

const PARTS: usize = 4;

/// The W-TinyLFU policy: an LRU window, and a segmented LRU with admission by frequency.
pub(crate) struct WTinyLfu {
    nodes: Nodes<Part>,
    parts: [Queue; PARTS],
    sketch: Sketch,
    /// Whether `evict` was called since the last insertion.
    has_evicted: bool,
}

impl WTinyLfu {
    pub(crate) fn new() -> WTinyLfu {
        WTinyLfu {
            nodes: Nodes::new(),
            parts: std::array::from_fn(|_| Queue::new()),
            sketch: Sketch::for_keys(0),
            has_evicted: false,
        }
    }

    fn part(&self, part: Part) -> &Queue {
        &self.parts[part as usize]
    }

    fn blocks(&self) -> usize {
        self.parts.iter().map(Queue::blocks).sum()
    }

    /// Moves a block to the newest end of `part`.
    fn move_to(&mut self, part: Part, place: Place) {
        let from = std::mem::replace(&mut self.nodes.get_mut(place).state, part);
        self.parts[from as usize].unlink(&mut self.nodes, place);
        self.parts[part as usize].push(&mut self.nodes, place);
    }

    fn frequency(&self, place: Place) -> u8 {
        self.sketch.frequency(Key::of(self.nodes.get(place).id, 0))
    }

    fn count(&mut self, id: BlockId) {
        self.sketch.count(Key::of(id, 0));
    }

    /// Moves the candidates that did not have to compete to the main part.
    fn admit_candidates(&mut self) {
        while let Some(place) = self.part(Part::Candidates).oldest() {
            self.move_to(Part::Probation, place);
        }
    }

    /// Turns the window's oldest blocks into candidates until it is within its limit.
    fn shrink_window(&mut self) {
        loop {
            let window = self.part(Part::Window);
            let is_over = window.weight_bytes() * WINDOW_DIVISOR > self.weight_bytes();
            let Some(place) = window.oldest().filter(|_| is_over && window.blocks() > 1) else {
                return;
            };
            self.move_to(Part::Candidates, place);
        }
    }

    /// Demotes the oldest protected blocks until the segment is within its limit.
    fn shrink_protected(&mut self) {
        let (numerator, denominator) = PROTECTED_PARTS;
        loop {
            let protected = self.part(Part::Protected);
            let main_bytes = self.weight_bytes() - self.part(Part::Window).weight_bytes();
            let is_over = protected.weight_bytes() * denominator > main_bytes * numerator;
            let Some(place) = protected.oldest().filter(|_| is_over) else { return };
            self.move_to(Part::Probation, place);
        }
    }

    /// Returns the oldest evictable candidate. Older ones, which are being filled, are admitted to the main part.
    fn candidate(&mut self, may_leave: &dyn Fn(BlockId) -> bool) -> Option<Place> {
        loop {
            let place = self.part(Part::Candidates).oldest()?;
            if may_leave(self.nodes.get(place).id) {
                return Some(place);
            }
            self.move_to(Part::Probation, place);
        }
    }

    fn oldest_evictable(
        &mut self,
        part: Part,
        may_leave: &dyn Fn(BlockId) -> bool,
    ) -> Option<Place> {
        self.parts[part as usize].oldest_evictable(&mut self.nodes, may_leave)
    }

    /// Returns the less frequently used block, or the candidate on a tie. A candidate that wins is admitted.
    fn loser(&mut self, candidate: Place, victim: Place) -> Place {
        if self.frequency(candidate) <= self.frequency(victim) {
            return candidate;
        }
        self.move_to(Part::Probation, candidate);
        victim
    }
}

impl Default for WTinyLfu {
    fn default() -> WTinyLfu {
        WTinyLfu::new()
    }
}

impl Eviction for WTinyLfu {
    fn insert(&mut self, id: BlockId, weight_bytes: u64) -> Place {
        if std::mem::take(&mut self.has_evicted) {
            self.admit_candidates();
        }
        let place = self.nodes.add(id, weight_bytes);
        self.parts[Part::Window as usize].push(&mut self.nodes, place);
        self.sketch.expect_keys(self.blocks());
        self.count(id);
        self.shrink_window();
        place
    }

    fn touch(&mut self, place: Place) {
        let node = self.nodes.get(place);
        let (id, part) = (node.id, node.state);
        self.count(id);
        match part {
            Part::Window => self.move_to(Part::Window, place),
            Part::Candidates | Part::Probation | Part::Protected => {
                self.move_to(Part::Protected, place);
                self.shrink_protected();
            }
        }
    }

    fn grow(&mut self, place: Place, weight_bytes: u64) {
        let part = self.nodes.get(place).state;
        self.parts[part as usize].grow(&mut self.nodes, place, weight_bytes);
        self.shrink_window();
    }

    fn remove(&mut self, place: Place) {
        let part = self.nodes.get(place).state;
        self.parts[part as usize].unlink(&mut self.nodes, place);
        self.nodes.forget(place);
    }

    fn evict(&mut self, may_leave: &dyn Fn(BlockId) -> bool) -> Option<BlockId> {
        self.has_evicted = true;
        let candidate = self.candidate(may_leave);
        let victim = self
            .oldest_evictable(Part::Probation, may_leave)
            .or_else(|| self.oldest_evictable(Part::Protected, may_leave));
        let place = match (candidate, victim) {
            (Some(candidate), Some(victim)) => self.loser(candidate, victim),
            (Some(only), None) | (None, Some(only)) => only,
            (None, None) => self.oldest_evictable(Part::Window, may_leave)?,
        };
        let id = self.nodes.get(place).id;
        self.remove(place);
        Some(id)
    }

    fn weight_bytes(&self) -> u64 {
        self.parts.iter().map(Queue::weight_bytes).sum()
    }

    fn memory_bytes(&self) -> u64 {
        self.nodes.memory_bytes() + self.sketch.memory_bytes()
    }
}
