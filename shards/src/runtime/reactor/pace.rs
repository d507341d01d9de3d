//! A budget for bulk work in each turn of the loop. A small request takes two turns, one to receive it and one to send
//! the response, so the bytes that other tasks copy or checksum in a turn bound its latency.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Poll, Waker};

use super::Reactor;

/// A turn starts no more bulk work after this many bytes. They take about 50 µs, and a further turn costs 1 µs.
const TURN_BYTES_MAX: u64 = 256 << 10;

/// The budget of one shard, and the tasks that wait for a later turn's.
#[derive(Default)]
pub(crate) struct Pacer {
    spent_bytes: Cell<u64>,
    /// One entry for each requested step, in arrival order.
    waiting: RefCell<VecDeque<(u64, Waker)>>,
    /// How many entries have left `waiting`.
    admitted: Cell<u64>,
}

impl Pacer {
    pub(super) fn has_waiters(&self) -> bool {
        !self.waiting.borrow().is_empty()
    }

    /// Renews the budget, and spends it on the steps that have waited longest.
    pub(super) fn next_turn(&self) {
        self.spent_bytes.set(0);
        while self.spent_bytes.get() < TURN_BYTES_MAX {
            let Some((bytes, waker)) = self.waiting.borrow_mut().pop_front() else { return };
            self.spent_bytes.set(self.spent_bytes.get() + bytes);
            self.admitted.set(self.admitted.get() + 1);
            waker.wake();
        }
    }
}

impl Reactor {
    /// How many steps of large transfers wait in [`Reactor::pace`].
    pub fn paced_backlog(&self) -> usize {
        self.0.pacer.waiting.borrow().len()
    }

    /// Waits for a turn with room for work on `bytes`. Call it before each step of a large transfer.
    pub fn pace(&self, bytes: u64) -> impl Future<Output = ()> {
        let pacer = &self.0.pacer;
        let mut ticket = None;
        poll_fn(move |context| {
            let mut waiting = pacer.waiting.borrow_mut();
            match ticket {
                None if pacer.spent_bytes.get() < TURN_BYTES_MAX => {
                    pacer.spent_bytes.set(pacer.spent_bytes.get() + bytes);
                    return Poll::Ready(());
                }
                None => {
                    ticket = Some(pacer.admitted.get() + waiting.len() as u64);
                    waiting.push_back((bytes, context.waker().clone()));
                }
                Some(ticket) => match ticket.checked_sub(pacer.admitted.get()) {
                    Some(position) => waiting[position as usize].1.clone_from(context.waker()),
                    None => return Poll::Ready(()),
                },
            }
            Poll::Pending
        })
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use nilas_base::Clock;

    use super::*;
    use crate::ring::{RingBody, RingOptions, open_ring};
    use crate::runtime::reactor::turn::Wait;

    #[test]
    fn bulk_tasks_take_turns_and_other_tasks_do_not_wait_for_them() {
        let ring = open_ring(RingBody::Epoll, RingOptions::default()).unwrap();
        let reactor = Reactor::new(ring, Clock::system());
        let steps = Rc::new(RefCell::new(String::new()));
        for name in ['a', 'b', 'c'] {
            let (own, steps) = (reactor.clone(), Rc::clone(&steps));
            reactor.spawn(async move {
                for _ in 0..2 {
                    own.pace(TURN_BYTES_MAX / 2).await;
                    steps.borrow_mut().push(name);
                }
            });
        }
        let small = Rc::clone(&steps);
        reactor.spawn(async move { small.borrow_mut().push('!') });
        let turns = [(); 3].map(|()| {
            reactor.turn(Wait::No);
            steps.take()
        });
        assert_eq!(turns, ["aa!", "bc", "bc"]);
        reactor.close();
    }
}
