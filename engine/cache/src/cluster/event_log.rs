//! The events of this incarnation: the starts and ends of its writes and purges, numbered from one. The latest are
//! kept, already encoded, and each member's acknowledgements are tracked. A member lags while its oldest
//! unacknowledged event is older than the peer timeout; writes do not wait for it then.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use nilas_base::Monotonic;
use nilas_net::peer::{Control, Event, Message};
use tokio::sync::oneshot;

/// The memory limit for retained events. Only long keys or bulk deletes reach it before the limit on their number.
const KEPT_BYTES_MAX: usize = 16 << 20;

/// This node's recent events, and each member's position in them.
pub(crate) struct EventLog {
    /// The frames of the events up to `head`, each with its time.
    kept: VecDeque<(Monotonic, Bytes)>,
    kept_bytes: usize,
    kept_max: usize,
    head: u64,
    /// The frames of the writes and purges that have not ended, which every new connection repeats.
    open: BTreeMap<u64, Bytes>,
    /// By incarnation.
    members: BTreeMap<u64, Cursor>,
    /// Writes that wait until an event is acknowledged.
    waiters: BTreeMap<u64, oneshot::Sender<()>>,
    /// The latest event whose write no longer waits.
    released: u64,
    peer_timeout: Duration,
}

/// A member's position in the log.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cursor {
    /// The last event that it has acknowledged, or that was logged before it became a member.
    pub acknowledged: u64,
    /// The latest purge that it could not make durable.
    pub failed_purge: u64,
    /// Whether it has acknowledged anything since it became a member.
    pub has_responded: bool,
    /// Whether it has done so on a connection that is still open.
    pub is_connected: bool,
}

impl EventLog {
    pub(crate) fn new(kept_max: usize, peer_timeout: Duration) -> EventLog {
        EventLog {
            kept: VecDeque::new(),
            kept_bytes: 0,
            kept_max,
            head: 0,
            open: BTreeMap::new(),
            members: BTreeMap::new(),
            waiters: BTreeMap::new(),
            released: 0,
            peer_timeout,
        }
    }

    /// The number of the latest event.
    pub(crate) fn head(&self) -> u64 {
        self.head
    }

    /// Adds an event and returns its number.
    ///
    /// # Panics
    /// If the event does not fit into a frame.
    pub(crate) fn append(&mut self, event: Event, now: Monotonic) -> u64 {
        self.head += 1;
        let ends = match event {
            Event::BeginWrite(_) | Event::BeginPurge(..) => None,
            Event::EndWrite { begin, .. } | Event::EndPurge(begin) => Some(begin),
        };
        let frame = Message::Control(Control::Event(self.head, event)).to_frame(0);
        let frame = frame.expect("the scope of an event is limited");
        match ends {
            Some(begin) => self.open.remove(&begin),
            None => self.open.insert(self.head, frame.clone()),
        };
        self.kept_bytes += frame.len();
        self.kept.push_back((now, frame));
        while self.kept.len() > self.kept_max || self.kept_bytes > KEPT_BYTES_MAX {
            self.kept_bytes -= self.kept.pop_front().map_or(0, |(_, frame)| frame.len());
        }
        self.head
    }

    /// The frames from event `next` on; `None` if that one is no longer kept.
    pub(crate) fn frames_from(&self, next: u64) -> Option<impl Iterator<Item = &Bytes>> {
        Some(self.kept.range(self.index_of(next)?..).map(|(_, frame)| frame))
    }

    fn index_of(&self, number: u64) -> Option<usize> {
        let following = usize::try_from((self.head + 1).checked_sub(number)?).ok()?;
        self.kept.len().checked_sub(following)
    }

    /// The frames of the writes and purges that started before event `next` and have not ended.
    pub(crate) fn open_before(&self, next: u64) -> impl Iterator<Item = &Bytes> {
        self.open.range(..next).map(|(_, frame)| frame)
    }

    /// Sets the live members.
    pub(crate) fn set_members(&mut self, incarnations: impl Iterator<Item = u64>, now: Monotonic) {
        let new = Cursor { acknowledged: self.head, ..Cursor::default() };
        let cursor = |incarnation: u64| self.members.get(&incarnation).copied().unwrap_or(new);
        self.members = incarnations.map(|incarnation| (incarnation, cursor(incarnation))).collect();
        self.release_waiters(now);
    }

    pub(crate) fn cursor(&self, incarnation: u64) -> Option<Cursor> {
        self.members.get(&incarnation).copied()
    }

    /// Chooses the first event for a new connection to a member that has applied all up to `seen`: the one after
    /// that, or the next new one if it is not to be replayed or no longer kept.
    pub(crate) fn resume(&mut self, incarnation: u64, seen: Option<u64>) -> u64 {
        let replayable = seen.filter(|seen| self.index_of(seen.saturating_add(1)).is_some());
        if let (Some(seen), Some(cursor)) = (replayable, self.members.get_mut(&incarnation)) {
            cursor.acknowledged = cursor.acknowledged.min(seen);
        }
        replayable.unwrap_or(self.head) + 1
    }

    pub(crate) fn acknowledge(
        &mut self,
        incarnation: u64,
        seen: u64,
        failed_purge: u64,
        now: Monotonic,
    ) {
        if let Some(cursor) = self.members.get_mut(&incarnation) {
            let failed_purge = failed_purge.max(cursor.failed_purge);
            let acknowledged = seen.min(self.head);
            *cursor =
                Cursor { acknowledged, failed_purge, has_responded: true, is_connected: true };
        }
        self.release_waiters(now);
    }

    pub(crate) fn disconnect(&mut self, incarnation: u64) {
        self.members.entry(incarnation).and_modify(|cursor| cursor.is_connected = false);
    }

    /// The age of a member's oldest unacknowledged event, or of the oldest kept one if it is further behind.
    pub(crate) fn lag(&self, cursor: &Cursor, now: Monotonic) -> Duration {
        let oldest = self.kept.get(self.index_of(cursor.acknowledged + 1).unwrap_or(0));
        oldest.map_or(Duration::ZERO, |(at, _)| now.since(*at))
    }

    fn lags(&self, cursor: &Cursor, now: Monotonic) -> bool {
        self.index_of(cursor.acknowledged + 1).is_none()
            || self.lag(cursor, now) >= self.peer_timeout
    }

    /// Whether a member has acknowledged every write that this node has relayed.
    pub(crate) fn is_current(&self, incarnation: u64, now: Monotonic) -> bool {
        self.cursor(incarnation).is_some_and(|it| {
            it.has_responded && it.acknowledged >= self.released && !self.lags(&it, now)
        })
    }

    /// Completes once every member that does not lag has acknowledged an event. Time alone does not complete it.
    pub(crate) fn wait_for(&mut self, number: u64, now: Monotonic) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.waiters.insert(number, sender);
        self.release_waiters(now);
        receiver
    }

    pub(crate) fn release_waiters(&mut self, now: Monotonic) {
        if self.waiters.is_empty() {
            return;
        }
        let awaited = self.members.values().filter(|cursor| !self.lags(cursor, now));
        let reached = awaited.map(|cursor| cursor.acknowledged).min().unwrap_or(self.head);
        while let Some(waiter) = self.waiters.first_entry().filter(|it| *it.key() <= reached) {
            self.released = self.released.max(*waiter.key());
            // The write may have stopped waiting.
            let _ = waiter.remove().send(());
        }
    }

    /// How many members have not acknowledged an event.
    pub(crate) fn missing_acknowledgements(&self, number: u64) -> u64 {
        self.members.values().filter(|cursor| cursor.acknowledged < number).count() as u64
    }

    /// How many writes and purges have not ended.
    pub(crate) fn open_count(&self) -> usize {
        self.open.len()
    }
}

#[cfg(test)]
mod tests;
