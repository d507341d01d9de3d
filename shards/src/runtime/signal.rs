//! A condition variable for the tasks of one shard. A task that changes shared state raises the signal, and the waiters
//! check their conditions again. The signal has no value and no count, so a waiter may be dropped at any time.

use std::cell::RefCell;
use std::future::poll_fn;
use std::task::{Poll, Waker};

/// The tasks that wait for a change.
#[derive(Default)]
pub(crate) struct Signal {
    waiting: RefCell<Vec<Waker>>,
}

impl Signal {
    /// Wakes all waiters, in arrival order.
    pub(crate) fn raise(&self) {
        let waiting = std::mem::take(&mut *self.waiting.borrow_mut());
        waiting.into_iter().for_each(Waker::wake);
    }

    /// Waits until `check` returns `Some`.
    pub(crate) async fn until<T>(&self, mut check: impl FnMut() -> Option<T>) -> T {
        poll_fn(|context| match check() {
            Some(found) => Poll::Ready(found),
            None => {
                self.add(context.waker());
                Poll::Pending
            }
        })
        .await
    }

    /// Waits until the signal is raised.
    pub(crate) async fn next(&self) {
        let mut has_waited = false;
        self.until(|| std::mem::replace(&mut has_waited, true).then_some(())).await;
    }

    fn add(&self, waker: &Waker) {
        let mut waiting = self.waiting.borrow_mut();
        if !waiting.iter().any(|known| known.will_wake(waker)) {
            waiting.push(waker.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::pin::pin;
    use std::sync::Arc;
    use std::task::{Context, Wake};

    struct Ignored;

    impl Wake for Ignored {
        fn wake(self: Arc<Self>) {}
    }

    #[test]
    fn a_waiter_completes_when_its_condition_holds() {
        let (signal, found) = (Signal::default(), Cell::new(None));
        let mut waits = pin!(signal.until(|| found.get()));
        // In an unoptimised build, a clone of `Waker::noop` may not compare equal to it.
        let waker = Waker::from(Arc::new(Ignored));
        let mut context = Context::from_waker(&waker);
        assert_eq!(waits.as_mut().poll(&mut context), Poll::Pending);
        assert_eq!(waits.as_mut().poll(&mut context), Poll::Pending);
        assert_eq!(signal.waiting.borrow().len(), 1, "who looks twice waits once");
        found.set(Some(7));
        signal.raise();
        assert_eq!(signal.waiting.borrow().len(), 0);
        assert_eq!(waits.as_mut().poll(&mut context), Poll::Ready(7));
    }

    #[test]
    fn next_ignores_earlier_signals() {
        let signal = Signal::default();
        signal.raise();
        let mut waits = pin!(signal.next());
        let mut context = Context::from_waker(Waker::noop());
        assert!(waits.as_mut().poll(&mut context).is_pending());
        signal.raise();
        assert!(waits.as_mut().poll(&mut context).is_ready());
    }
}
