//! Stops a partition's attempts before it moves, because one in flight would stay unresolved for the whole hold. Those
//! that the origin may act on run to their ends. The others are broken off, and the next owner sends them again.

use std::cell::Cell;
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_ec::partition::Timer;
use tokio::sync::Notify;

use super::Partition;

/// How long one request to quiesce counts. It covers the claim, so a move that is given up ends by itself.
const QUIET_TIME: Duration = Duration::from_secs(5);

/// See the module.
#[derive(Default)]
pub(super) struct Quiet {
    until: Cell<Option<Monotonic>>,
    began: Notify,
    ended: Notify,
}

impl Partition {
    /// Starts no attempt for a while. Returns whether none is in flight.
    pub(crate) fn quiesce(&self) -> bool {
        self.quiet.until.set(Some(self.service.local.now().after(QUIET_TIME)));
        self.quiet.began.notify_waiters();
        // An attempt gets its timer when it ends without an outcome.
        let state = self.state();
        state.keys().iter().all(|(name, key)| {
            let mut attempts = key.attempts.iter();
            attempts.all(|it| state.timers.contains_key(&Timer::Attempt(name.clone(), it.id)))
        })
    }

    pub(super) fn is_quiet(&self) -> bool {
        self.quiet.until.get().is_some()
    }

    /// Lets attempts go on if the move has not come, and lets their tasks end if it has.
    pub(super) fn end_quiet_if_due(&self) {
        let is_due = |until| until <= self.service.local.now() || self.log.is_closed();
        if self.quiet.until.get().is_some_and(is_due) {
            self.quiet.until.set(None);
            self.quiet.ended.notify_waiters();
        }
    }

    pub(super) async fn quiet_ended(&self) {
        self.quiet.ended.notified().await;
    }

    /// Ends once the partition is quiet, unless the request `is_sent` by then.
    pub(super) async fn interruption(&self, is_sent: &Cell<bool>) {
        while !self.is_quiet() || is_sent.get() {
            self.quiet.began.notified().await;
        }
    }

    /// Waits until an attempt's record is durable. False if it must not be sent.
    pub(super) async fn confirm_attempt(&self) -> bool {
        let is_sent = Cell::new(false);
        tokio::select! {
            biased;
            () = self.interruption(&is_sent) => false,
            confirmed = self.log.confirm() => confirmed.is_ok(),
        }
    }
}
