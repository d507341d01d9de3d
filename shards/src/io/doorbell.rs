//! Wakes a shard that sleeps in its ring, from any thread.
//!
//! The doorbell carries no message. The sender pushes to a queue and then rings. The shard sets its
//! sleeping flag, checks all its queues, and only then sleeps. Either the shard sees the message or
//! the sender sees the flag, so no wake-up is lost.

use crate::sys::eventfd::EventFd;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};

/// Wakes one shard. Clones wake the same shard.
#[derive(Clone, Debug)]
pub struct Doorbell(Arc<Bell>);

#[derive(Debug)]
struct Bell {
    sleeping: AtomicBool,
    event: Option<EventFd>,
}

impl Doorbell {
    /// A doorbell that only records that it was rung, for tests and simulated shards.
    pub fn unattached() -> Doorbell {
        Doorbell(Arc::new(Bell { sleeping: AtomicBool::new(true), event: None }))
    }

    /// A doorbell that signals an eventfd. `nonblocking` must suit the way that the ring reads it.
    pub(crate) fn with_event(nonblocking: bool) -> io::Result<Doorbell> {
        let event = Some(EventFd::new(nonblocking)?);
        Ok(Doorbell(Arc::new(Bell { sleeping: AtomicBool::new(false), event })))
    }

    /// Wakes the shard if it is sleeping. Otherwise this costs a fence and a load.
    pub fn ring(&self) {
        // Orders the caller's push before the load. `fall_asleep` likewise orders its store before
        // the shard's last check of the queues, so at least one side sees the other's write.
        fence(Ordering::SeqCst);
        if self.0.sleeping.load(Ordering::Relaxed)
            && self.0.sleeping.swap(false, Ordering::AcqRel)
            && let Some(event) = &self.0.event
        {
            event.signal();
        }
    }

    /// Whether an unattached doorbell was rung since it was created or last checked.
    #[cfg(test)]
    pub(crate) fn take_rung(&self) -> bool {
        !self.0.sleeping.swap(true, Ordering::AcqRel)
    }

    /// Makes `ring` signal the eventfd. The caller must check its queues once more before it
    /// sleeps.
    pub(crate) fn fall_asleep(&self) {
        self.0.sleeping.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    /// Whether the doorbell has not been rung since `fall_asleep`.
    pub(crate) fn is_asleep(&self) -> bool {
        self.0.sleeping.load(Ordering::Relaxed)
    }

    /// Stops `ring` from signalling the eventfd.
    pub(crate) fn wake_up(&self) {
        self.0.sleeping.store(false, Ordering::Relaxed);
    }

    /// The eventfd that the ring waits on, if any.
    pub(crate) fn event(&self) -> Option<&EventFd> {
        self.0.event.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unattached_bell_remembers_one_ring() {
        let bell = Doorbell::unattached();
        assert!(!bell.take_rung());
        bell.clone().ring();
        bell.ring();
        assert!(bell.take_rung());
        assert!(!bell.take_rung());
    }

    #[test]
    fn a_bell_signals_only_a_sleeper() {
        let bell = Doorbell::with_event(true).expect("an eventfd can be made");
        bell.ring();
        assert!(!bell.take_rung_count());
        bell.fall_asleep();
        bell.ring();
        assert!(bell.take_rung_count());
    }

    impl Doorbell {
        fn take_rung_count(&self) -> bool {
            self.event().expect("made with one").take() > 0
        }
    }
}
