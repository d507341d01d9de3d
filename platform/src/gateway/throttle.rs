//! Limits how many events of hibernating sockets are posted to one container at a time.
//!
//! Thousands of sockets can send at once. That would exceed a replica's threads or backlog, and a message that fails
//! cannot be repeated.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::record::Container;

/// By container and limit, so a revision with another limit begins a new queue.
#[derive(Default)]
pub(super) struct Throttle(Mutex<BTreeMap<(String, usize), Weak<Semaphore>>>);

impl Throttle {
    /// Waits in the order of arrival. Each socket has at most one event here, which bounds the queue.
    pub async fn admit(&self, name: &str, container: &Container) -> OwnedSemaphorePermit {
        let limit = container.replicas_max as usize * container.requests_per_replica as usize;
        self.semaphore(name, limit).acquire_owned().await.expect("it is never closed")
    }

    fn semaphore(&self, name: &str, limit: usize) -> Arc<Semaphore> {
        let mut semaphores = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (name.to_owned(), limit);
        semaphores.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            semaphores.retain(|_, it| it.strong_count() > 0);
            let semaphore = Arc::new(Semaphore::new(limit));
            semaphores.insert(key, Arc::downgrade(&semaphore));
            semaphore
        })
    }
}
