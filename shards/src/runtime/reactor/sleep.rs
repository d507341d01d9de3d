//! The [`Sleep`] and [`Timeout`] futures. Both use the reactor's clock.

use std::pin::Pin;
use std::task::{Context, Poll};

use nilas_base::Monotonic;

use super::Reactor;
use crate::runtime::timer::TimerKey;

/// The error of a [`Timeout`] that has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("timed out")]
pub struct Elapsed;

/// A future that completes at a deadline.
pub struct Sleep {
    reactor: Reactor,
    deadline: Monotonic,
    timer: Option<TimerKey>,
}

impl Sleep {
    pub(super) fn until(reactor: Reactor, deadline: Monotonic) -> Sleep {
        Sleep { reactor, deadline, timer: None }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let reactor = self.reactor.clone();
        let mut timers = reactor.0.timers.borrow_mut();
        match self.timer {
            Some(timer) if timers.set_waker(timer, context.waker()) => return Poll::Pending,
            Some(_) => self.timer = None,
            None if reactor.0.clock.now() < self.deadline => {
                self.timer = Some(timers.insert(self.deadline, context.waker().clone()));
                return Poll::Pending;
            }
            None => {}
        }
        // Make every later poll return `Ready` too.
        self.deadline = Monotonic(0);
        Poll::Ready(())
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(timer) = self.timer {
            self.reactor.0.timers.borrow_mut().remove(timer);
        }
    }
}

pin_project_lite::pin_project! {
    /// A future with a time limit. It is a struct because an `async fn` stores its arguments twice, and timeouts wrap
    /// the largest futures.
    pub struct Timeout<F> {
        #[pin]
        pub(super) future: F,
        pub(super) sleep: Sleep,
    }
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        if let Poll::Ready(output) = this.future.poll(context) {
            return Poll::Ready(Ok(output));
        }
        Pin::new(this.sleep).poll(context).map(|()| Err(Elapsed))
    }
}
