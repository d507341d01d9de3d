//! Passes notifications to the tasks that wait for their topics. Notifications that arrive together wake a task once.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::watch;

#[derive(Default)]
pub(super) struct Wakeups(Mutex<BTreeMap<String, watch::Sender<()>>>);

impl Wakeups {
    fn topics(&self) -> MutexGuard<'_, BTreeMap<String, watch::Sender<()>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn subscribe(&self, topic: &str) -> Wakeup {
        let mut topics = self.topics();
        if !topics.contains_key(topic) {
            // Clients choose some topics, so the map is bounded by dropping those without a subscriber.
            topics.retain(|_, sender| !sender.is_closed());
        }
        Wakeup(topics.entry(topic.to_owned()).or_default().subscribe())
    }

    pub(crate) fn wake(&self, topic: &str) {
        if let Some(sender) = self.topics().get(topic) {
            sender.send_replace(());
        }
    }

    pub(crate) fn wake_all(&self) {
        self.topics().values().for_each(|sender| sender.send_replace(()));
    }
}

/// A subscription to one topic.
#[derive(Clone)]
pub(crate) struct Wakeup(watch::Receiver<()>);

impl Wakeup {
    /// Waits until the topic has been notified, or Postgres reconnected, since the last call. It can be cancelled safely.
    pub(crate) async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending().await
        }
    }

    /// The same without waiting: whether that has happened.
    pub(crate) fn take(&mut self) -> bool {
        self.0.borrow_and_update().has_changed()
    }
}
