//! The queue from one shard to another: a short ring, and a list that holds the rest of a burst.
//! There is one for each pair of shards, so rings that had room for every possible call would take memory in
//! proportion to the square of the shards. The list frees its memory as it drains.

use crossbeam_queue::{ArrayQueue, SegQueue};

/// First in, first out, for one sender and one receiver. The sender's reply slots limit its length.
pub(super) struct Queue<T> {
    ring: ArrayQueue<T>,
    /// Everything here is newer than everything in the ring.
    overflow: SegQueue<T>,
}

impl<T> Queue<T> {
    pub(super) fn new(ring_capacity: usize) -> Queue<T> {
        Queue { ring: ArrayQueue::new(ring_capacity), overflow: SegQueue::new() }
    }

    #[inline]
    pub(super) fn push(&self, item: T) {
        let pushed = if self.overflow.is_empty() { self.ring.push(item) } else { Err(item) };
        if let Err(item) = pushed {
            self.overflow.push(item);
        }
    }

    #[inline]
    pub(super) fn pop(&self) -> Option<T> {
        // Check the overflow first: after the ring was seen empty, the sender could fill it and overflow.
        if self.overflow.is_empty() {
            return self.ring.pop();
        }
        self.ring.pop().or_else(|| self.overflow.pop())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_keep_their_order_when_the_ring_overflows() {
        let queue = Queue::new(2);
        (0..4).for_each(|item| queue.push(item));
        assert_eq!(queue.pop(), Some(0));
        queue.push(4);
        std::thread::scope(|scope| {
            scope.spawn(|| (5..100_000).for_each(|item| queue.push(item)));
            let received = std::iter::repeat_with(|| queue.pop()).flatten();
            assert!(received.take(99_999).eq(1..100_000));
        });
        assert_eq!(queue.pop(), None);
    }
}
