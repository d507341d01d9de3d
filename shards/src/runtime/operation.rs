//! The table of operations in flight: the task that waits for each, and the descriptor that must stay open until it
//! completes. The ring owns the buffers, so dropping a future frees nothing that the kernel still uses.

use std::rc::Rc;
use std::task::{Poll, Waker};

use crate::io::file::File;
use crate::ring::{Completion, Outcome, Token};
use crate::runtime::listener::ListenerCore;
use crate::runtime::socket::SocketCore;

/// All operations that have not ended.
#[derive(Default)]
pub(crate) struct Operations {
    slots: Vec<Slot>,
    free: Vec<u32>,
}

struct Slot {
    generation: u32,
    keeper: Keeper,
    state: State,
}

enum State {
    Free,
    Waiting(Option<Waker>),
    Done(Outcome),
    Abandoned,
    /// A multishot operation, whose outcomes go to its [`Keeper`].
    Repeating,
}

/// The object that an operation keeps open. It also receives the results of a multishot operation.
#[derive(Clone)]
pub(crate) enum Keeper {
    None,
    Socket(Rc<SocketCore>),
    Listener(Rc<ListenerCore>),
    File(#[expect(dead_code, reason = "held for its descriptor")] File),
}

/// The work that remains for a completion once the table is no longer borrowed.
pub(crate) enum Delivery {
    Wake(Option<Waker>),
    /// The operation was abandoned: drop its outcome first, then the object that it kept open.
    Drop(Outcome, Keeper),
    Socket(Rc<SocketCore>, Outcome),
    Listener(Rc<ListenerCore>, Outcome),
}

impl Operations {
    /// Registers an operation that a task will wait for.
    pub(crate) fn insert(&mut self, keeper: Keeper) -> Token {
        self.insert_state(keeper, State::Waiting(None))
    }

    /// Registers a multishot operation.
    pub(crate) fn insert_repeating(&mut self, keeper: Keeper) -> Token {
        self.insert_state(keeper, State::Repeating)
    }

    fn insert_state(&mut self, keeper: Keeper, state: State) -> Token {
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot { generation: 0, keeper: Keeper::None, state: State::Free });
            (self.slots.len() - 1) as u32
        });
        let slot = &mut self.slots[index as usize];
        slot.keeper = keeper;
        slot.state = state;
        Token { index, generation: slot.generation }
    }

    /// Takes the outcome, or stores the waker.
    pub(crate) fn poll(&mut self, token: Token, waker: &Waker) -> Poll<Outcome> {
        let slot = self.slot(token);
        match &mut slot.state {
            State::Waiting(Some(known)) => known.clone_from(waker),
            State::Waiting(none) => *none = Some(waker.clone()),
            State::Done(_) => return Poll::Ready(self.take_outcome(token)),
            State::Free | State::Abandoned | State::Repeating => {
                unreachable!("only a waiting operation is polled")
            }
        }
        Poll::Pending
    }

    fn take_outcome(&mut self, token: Token) -> Outcome {
        match self.release(token) {
            (State::Done(outcome), _) => outcome,
            _ => unreachable!("the caller has seen the outcome"),
        }
    }

    /// Records that no task waits for the operation any more. Returns its outcome if it has already completed.
    pub(crate) fn abandon(&mut self, token: Token) -> Option<Outcome> {
        match self.slot(token).state {
            State::Done(_) => Some(self.take_outcome(token)),
            _ => {
                self.slot(token).state = State::Abandoned;
                None
            }
        }
    }

    /// Records a completion, and returns the work that remains.
    pub(crate) fn complete(&mut self, completion: Completion) -> Delivery {
        let Completion { token, outcome, more } = completion;
        let slot = self.slot(token);
        match &mut slot.state {
            State::Waiting(waker) => {
                let waker = waker.take();
                slot.state = State::Done(outcome);
                Delivery::Wake(waker)
            }
            State::Repeating => {
                let keeper = if more { slot.keeper.clone() } else { self.release(token).1 };
                match keeper {
                    Keeper::Socket(core) => Delivery::Socket(core, outcome),
                    Keeper::Listener(core) => Delivery::Listener(core, outcome),
                    Keeper::None | Keeper::File(_) => unreachable!("these never repeat"),
                }
            }
            State::Abandoned => Delivery::Drop(outcome, self.release(token).1),
            State::Done(_) | State::Free => unreachable!("an operation completes once"),
        }
    }

    /// The number of operations that are in flight, or whose outcome has not been taken.
    pub(crate) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Tokens of operations that the ring still has.
    pub(crate) fn in_flight(&self) -> impl Iterator<Item = Token> + '_ {
        self.slots.iter().enumerate().filter_map(|(index, slot)| match slot.state {
            State::Free | State::Done(_) => None,
            _ => Some(Token { index: index as u32, generation: slot.generation }),
        })
    }

    /// The sockets that are receiving heads.
    pub(crate) fn receiving_heads(&self) -> impl Iterator<Item = &SocketCore> {
        self.slots.iter().filter_map(|slot| match (&slot.state, &slot.keeper) {
            (State::Repeating, Keeper::Socket(core)) => Some(&**core),
            _ => None,
        })
    }

    fn slot(&mut self, token: Token) -> &mut Slot {
        let slot = &mut self.slots[token.index as usize];
        assert_eq!(slot.generation, token.generation, "a token is used until it is released");
        slot
    }

    fn release(&mut self, token: Token) -> (State, Keeper) {
        let slot = self.slot(token);
        slot.generation = slot.generation.wrapping_add(1);
        let state = std::mem::replace(&mut slot.state, State::Free);
        let keeper = std::mem::replace(&mut slot.keeper, Keeper::None);
        self.free.push(token.index);
        (state, keeper)
    }
}
