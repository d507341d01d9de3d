//! Buffers the results of a multishot operation until they are read: the received heads of one socket, or the
//! connections of one listener. A full inbox cancels the operation, and a read from an empty one restarts it.

use crate::ring::Token;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::task::Waker;

/// The results of one multishot operation, in order.
pub(crate) struct Inbox<T> {
    state: RefCell<State<T>>,
    arrived_max: usize,
}

struct State<T> {
    arrived: VecDeque<io::Result<T>>,
    waker: Option<Waker>,
    stream: Stream,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stream {
    Idle,
    Running(Token),
    Ending,
    /// Stopped because the ring had no buffers. It can restart after [`Inbox::feed`].
    Starved,
}

/// What the reader does next.
pub(crate) enum Next<T> {
    Item(io::Result<T>),
    Begin,
    Wait,
}

/// What the reactor does after a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reaction {
    None,
    Cancel(Token),
    Starved,
}

impl<T> Inbox<T> {
    /// The operation is cancelled at `arrived_max` results. Those that arrive during the cancellation are kept too.
    pub(crate) fn new(arrived_max: usize) -> Inbox<T> {
        let state = State { arrived: VecDeque::new(), waker: None, stream: Stream::Idle };
        Inbox { state: RefCell::new(state), arrived_max }
    }

    /// The next result, or what to do to get one.
    pub(crate) fn next(&self, waker: &Waker) -> Next<T> {
        let mut state = self.state.borrow_mut();
        if let Some(item) = state.arrived.pop_front() {
            return Next::Item(item);
        }
        state.set_waker(waker);
        if state.stream == Stream::Idle { Next::Begin } else { Next::Wait }
    }

    /// Records that the operation has been started.
    pub(crate) fn began(&self, token: Token) {
        self.state.borrow_mut().stream = Stream::Running(token);
    }

    /// Stops the operation. Returns the token to cancel, if it is running and not already being cancelled.
    pub(crate) fn end(&self) -> Option<Token> {
        let mut state = self.state.borrow_mut();
        match state.stream {
            Stream::Running(token) => {
                state.stream = Stream::Ending;
                Some(token)
            }
            Stream::Starved => {
                state.stream = Stream::Idle;
                None
            }
            Stream::Idle | Stream::Ending => None,
        }
    }

    /// Returns whether the operation has ended, and registers `waker` for its next completion.
    pub(crate) fn has_ended(&self, waker: &Waker) -> bool {
        let mut state = self.state.borrow_mut();
        state.set_waker(waker);
        !matches!(state.stream, Stream::Running(_) | Stream::Ending)
    }

    /// Whether the operation is neither running nor about to.
    pub(crate) fn is_idle(&self) -> bool {
        self.state.borrow().stream == Stream::Idle
    }

    /// Takes the next buffered result. It discards errors, which the next receive encounters again.
    pub(crate) fn take_next(&self) -> Option<T> {
        let mut state = self.state.borrow_mut();
        std::iter::from_fn(|| state.arrived.pop_front()).find_map(Result::ok)
    }

    /// Handles one completion. `more` says whether the operation continues.
    pub(crate) fn deliver(&self, result: io::Result<T>, more: bool) -> (Reaction, Option<Waker>) {
        let mut state = self.state.borrow_mut();
        let ending = state.stream == Stream::Ending;
        let mut reaction = Reaction::None;
        if !more {
            state.stream = Stream::Idle;
        }
        match result {
            Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) && !more => {
                if !ending {
                    state.stream = Stream::Starved;
                    reaction = Reaction::Starved;
                }
            }
            Err(error) if ending && error.raw_os_error() == Some(libc::ECANCELED) => {}
            result => state.arrived.push_back(result),
        }
        if let Stream::Running(token) = state.stream
            && state.arrived.len() >= self.arrived_max
        {
            state.stream = Stream::Ending;
            reaction = Reaction::Cancel(token);
        }
        (reaction, state.waker.take())
    }

    /// Signals that buffers are available again, and returns the reader's waker.
    pub(crate) fn feed(&self) -> Option<Waker> {
        let mut state = self.state.borrow_mut();
        if state.stream == Stream::Starved {
            state.stream = Stream::Idle;
        }
        state.waker.take()
    }
}

impl<T> State<T> {
    fn set_waker(&mut self, waker: &Waker) {
        match &mut self.waker {
            Some(known) => known.clone_from(waker),
            none => *none = Some(waker.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: Token = Token { index: 3, generation: 0 };

    fn error(number: i32) -> io::Result<u8> {
        Err(io::Error::from_raw_os_error(number))
    }

    #[test]
    fn a_full_inbox_ends_the_operation_and_an_empty_one_begins_it() {
        let inbox = Inbox::new(2);
        assert!(matches!(inbox.next(Waker::noop()), Next::Begin));
        inbox.began(TOKEN);
        assert_eq!(inbox.deliver(Ok(1), true).0, Reaction::None);
        assert_eq!(inbox.deliver(Ok(2), true).0, Reaction::Cancel(TOKEN));
        assert_eq!(inbox.deliver(Ok(3), true).0, Reaction::None, "asked once");
        assert_eq!(inbox.deliver(error(libc::ECANCELED), false).0, Reaction::None);
        for expected in 1..=3 {
            assert!(matches!(inbox.next(Waker::noop()), Next::Item(Ok(n)) if n == expected));
        }
        assert!(matches!(inbox.next(Waker::noop()), Next::Begin));
    }

    #[test]
    fn a_starved_operation_restarts_only_when_buffers_are_available() {
        let inbox = Inbox::<u8>::new(2);
        inbox.began(TOKEN);
        assert_eq!(inbox.deliver(error(libc::ENOBUFS), false).0, Reaction::Starved);
        assert!(matches!(inbox.next(Waker::noop()), Next::Wait));
        assert!(inbox.feed().is_some());
        assert!(matches!(inbox.next(Waker::noop()), Next::Begin));
    }

    #[test]
    fn an_operation_that_is_ending_is_not_cancelled_twice() {
        let inbox = Inbox::<u8>::new(2);
        inbox.began(TOKEN);
        assert_eq!(inbox.end(), Some(TOKEN));
        assert_eq!(inbox.end(), None);
        assert!(!inbox.has_ended(Waker::noop()));
        inbox.deliver(Ok(1), false);
        assert!(inbox.has_ended(Waker::noop()));
        assert_eq!([inbox.take_next(), inbox.take_next()], [Some(1), None]);
    }
}
