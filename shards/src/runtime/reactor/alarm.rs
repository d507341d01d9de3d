//! A deadline that moves with every request and is hardly ever reached, such as a connection's idle timeout.
//! Its timer stays in the heap while the deadline moves later, and is set again only when it fires too early.

use std::cell::Cell;
use std::task::{Context, Poll};

use nilas_base::Monotonic;

use super::Reactor;
use crate::runtime::timer::TimerKey;

/// A timer for one task at a time. That task may get one spurious wake-up after it has stopped polling.
pub struct Alarm {
    reactor: Reactor,
    /// The timer, and when it fires.
    timer: Cell<Option<(TimerKey, Monotonic)>>,
}

impl Alarm {
    /// Creates an alarm that is not set.
    pub fn new(reactor: &Reactor) -> Alarm {
        Alarm { reactor: reactor.clone(), timer: Cell::new(None) }
    }

    /// Ready once the reactor's turn has begun at `deadline` or later.
    pub fn poll_until(&self, deadline: Monotonic, context: &mut Context<'_>) -> Poll<()> {
        if self.reactor.turn_time() >= deadline {
            return Poll::Ready(());
        }
        let mut timers = self.reactor.0.timers.borrow_mut();
        match self.timer.get() {
            Some((key, at)) if at <= deadline && timers.set_waker(key, context.waker()) => {}
            earlier => {
                earlier.into_iter().for_each(|(key, _)| timers.remove(key));
                self.timer.set(Some((timers.insert(deadline, context.waker().clone()), deadline)));
            }
        }
        Poll::Pending
    }
}

impl Drop for Alarm {
    fn drop(&mut self) {
        if let Some((key, _)) = self.timer.get() {
            self.reactor.0.timers.borrow_mut().remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::rc::Rc;
    use std::time::Duration;

    use super::*;
    use crate::SimulatedWorld;

    #[test]
    fn an_alarm_rings_at_its_latest_deadline_whether_that_moved_earlier_or_later() {
        let world = SimulatedWorld::new(1);
        let (reactor, rang) = (world.reactor(), Rc::new(Cell::new(Vec::new())));
        let (alarm, times) = (Alarm::new(&reactor), Rc::clone(&rang));
        let at = |seconds| Monotonic(0).after(Duration::from_secs(seconds));
        reactor.spawn(async move {
            for (abandoned, awaited) in [(5, 9), (30, 12)] {
                poll_fn(|context| Poll::Ready(alarm.poll_until(at(abandoned), context).is_ready()))
                    .await;
                poll_fn(|context| alarm.poll_until(at(awaited), context)).await;
                times.set([times.take(), vec![alarm.reactor.clock().now()]].concat());
            }
        });
        while world.step() {}
        assert_eq!((rang.take(), reactor.timer_count()), (vec![at(9), at(12)], 0));
    }
}
