//! The reply slots for calls from one shard to another on one lane. A call that finds no free slot waits in arrival
//! order, and a released slot goes directly to the first waiter.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Poll, Waker};

/// The slots, their free list, and the calls that wait for one.
pub(super) struct Slots<C> {
    slots: Vec<Slot<C>>,
    free: Vec<u32>,
    waiting: VecDeque<Waiting>,
    tickets: u64,
    slots_max: usize,
    /// Returned boxes of notices, for reuse. There are at most as many as slots.
    spare: Vec<Box<C>>,
    /// Consecutive checks at which calls waited for a slot, since the last reply.
    blocked_checks: u64,
}

enum Slot<C> {
    Free,
    /// Owned by a call, with no request in flight.
    Reserved,
    Called(Option<Waker>),
    Replied(Box<C>),
    /// The caller was dropped, so the response will be discarded.
    Abandoned,
    /// Used by a notice. The returned box is kept for the next notice.
    Notified,
}

struct Waiting {
    ticket: u64,
    waker: Waker,
    granted: Option<u32>,
}

/// A fair semaphore for the tasks of one shard: no lock and no atomic.
pub struct LocalSemaphore(RefCell<Slots<()>>);

impl LocalSemaphore {
    pub fn new(permits: usize) -> LocalSemaphore {
        LocalSemaphore(RefCell::new(Slots::new(permits)))
    }

    /// Waits in arrival order for a permit, which is released when it is dropped.
    pub async fn acquire(&self) -> impl Sized + use<'_> {
        reserve(&self.0).await
    }

    /// Whether no permit is taken.
    pub fn is_idle(&self) -> bool {
        let permits = self.0.borrow();
        permits.free.len() == permits.slots.len()
    }
}

/// A slot that one call owns. It is released on drop, or when the response arrives if that is still outstanding.
pub(super) struct Reserved<'a, C> {
    slots: &'a RefCell<Slots<C>>,
    number: u32,
}

/// Waits for a slot, in arrival order.
pub(super) async fn reserve<C>(slots: &RefCell<Slots<C>>) -> Reserved<'_, C> {
    if let Some(number) = slots.borrow_mut().take_free() {
        return Reserved { slots, number };
    }
    let mut position = QueuePosition { slots, ticket: None };
    poll_fn(|context| {
        let mut table = slots.borrow_mut();
        let Some(ticket) = position.ticket else {
            position.ticket = Some(table.join(context.waker()));
            return Poll::Pending;
        };
        let index = table.find(ticket);
        match table.waiting[index].granted {
            Some(number) => {
                table.waiting.remove(index);
                position.ticket = None;
                Poll::Ready(Reserved { slots, number })
            }
            None => {
                table.waiting[index].waker.clone_from(context.waker());
                Poll::Pending
            }
        }
    })
    .await
}

/// Stores the response to the call in slot `number`, and wakes the caller.
pub(super) fn fill<C>(slots: &RefCell<Slots<C>>, number: u32, content: Box<C>) {
    let mut table = slots.borrow_mut();
    table.blocked_checks = 0;
    let slot = &mut table.slots[number as usize];
    match std::mem::replace(slot, Slot::Free) {
        Slot::Called(waker) => {
            *slot = Slot::Replied(content);
            drop(table);
            if let Some(waker) = waker {
                waker.wake();
            }
        }
        unawaited @ (Slot::Abandoned | Slot::Notified) => {
            let next = table.release(number);
            drop(table);
            match unawaited {
                Slot::Notified => slots.borrow_mut().spare.push(content),
                _ => drop(content),
            }
            if let Some(waker) = next {
                waker.wake();
            }
        }
        Slot::Free | Slot::Reserved | Slot::Replied(_) => unreachable!("a call is answered once"),
    }
}

impl<C> Reserved<'_, C> {
    /// Marks the slot as awaiting a response, and returns its number. Call it before sending the request.
    pub(super) fn call(&self) -> u32 {
        self.slots.borrow_mut().slots[self.number as usize] = Slot::Called(None);
        self.number
    }

    /// Waits for the response.
    pub(super) async fn response(self) -> Box<C> {
        poll_fn(|context| {
            let mut table = self.slots.borrow_mut();
            let slot = &mut table.slots[self.number as usize];
            match slot {
                Slot::Called(Some(known)) => known.clone_from(context.waker()),
                Slot::Called(none) => *none = Some(context.waker().clone()),
                Slot::Replied(_) => {
                    let Slot::Replied(content) = std::mem::replace(slot, Slot::Reserved) else {
                        unreachable!("just seen");
                    };
                    return Poll::Ready(content);
                }
                Slot::Free | Slot::Reserved | Slot::Abandoned | Slot::Notified => {
                    unreachable!("called, and not dropped")
                }
            }
            Poll::Pending
        })
        .await
    }
}

impl<C> Drop for Reserved<'_, C> {
    fn drop(&mut self) {
        let mut table = self.slots.borrow_mut();
        let slot = &mut table.slots[self.number as usize];
        if matches!(slot, Slot::Called(_)) {
            *slot = Slot::Abandoned;
            return;
        }
        let unread = std::mem::replace(slot, Slot::Reserved);
        let next = table.release(self.number);
        drop(table);
        drop(unread);
        if let Some(waker) = next {
            waker.wake();
        }
    }
}

/// A position in the wait queue. Dropping it leaves the queue, and passes on a slot that was already granted.
struct QueuePosition<'a, C> {
    slots: &'a RefCell<Slots<C>>,
    ticket: Option<u64>,
}

impl<C> Drop for QueuePosition<'_, C> {
    fn drop(&mut self) {
        let Some(ticket) = self.ticket else { return };
        let mut table = self.slots.borrow_mut();
        let index = table.find(ticket);
        let granted = table.waiting.remove(index).and_then(|waiting| waiting.granted);
        let next = granted.and_then(|number| table.release(number));
        drop(table);
        if let Some(waker) = next {
            waker.wake();
        }
    }
}

impl<C> Slots<C> {
    pub(super) fn new(slots_max: usize) -> Slots<C> {
        let (slots, free, waiting, spare) = Default::default();
        Slots { slots, free, waiting, tickets: 0, slots_max, spare, blocked_checks: 0 }
    }

    /// See [`super::Exchange::check_blocked`].
    pub(super) fn check_blocked(&mut self) -> u64 {
        self.blocked_checks = if self.waiting.is_empty() { 0 } else { self.blocked_checks + 1 };
        self.blocked_checks
    }

    /// Takes a free slot for a notice, and a box to reuse if there is one.
    pub(super) fn take_for_notice(&mut self) -> Option<(u32, Option<Box<C>>)> {
        let number = self.take_free()?;
        self.slots[number as usize] = Slot::Notified;
        Some((number, self.spare.pop()))
    }

    fn take_free(&mut self) -> Option<u32> {
        // Waiting calls go first.
        if self.waiting.back().is_some_and(|last| last.granted.is_none()) {
            return None;
        }
        let number = match self.free.pop() {
            Some(number) => number,
            None if self.slots.len() < self.slots_max => {
                self.slots.push(Slot::Free);
                (self.slots.len() - 1) as u32
            }
            None => return None,
        };
        self.slots[number as usize] = Slot::Reserved;
        Some(number)
    }

    fn join(&mut self, waker: &Waker) -> u64 {
        let ticket = self.tickets;
        self.tickets += 1;
        self.waiting.push_back(Waiting { ticket, waker: waker.clone(), granted: None });
        ticket
    }

    fn find(&self, ticket: u64) -> usize {
        self.waiting
            .binary_search_by_key(&ticket, |waiting| waiting.ticket)
            .expect("in line until its place was taken")
    }

    /// Grants the slot to the first waiter and returns its waker, or frees the slot if no call waits.
    fn release(&mut self, number: u32) -> Option<Waker> {
        let first = self.waiting.partition_point(|waiting| waiting.granted.is_some());
        match self.waiting.get_mut(first) {
            Some(first) => {
                first.granted = Some(number);
                self.slots[number as usize] = Slot::Reserved;
                Some(first.waker.clone())
            }
            None => {
                self.slots[number as usize] = Slot::Free;
                self.free.push(number);
                None
            }
        }
    }
}
