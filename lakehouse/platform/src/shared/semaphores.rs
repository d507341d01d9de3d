//! A semaphore for each key that is in use.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// By key and limit, so another limit begins a new queue.
#[derive(Default)]
pub(crate) struct Semaphores(Mutex<BTreeMap<(String, usize), Weak<Semaphore>>>);

impl Semaphores {
    /// Waits, in the order of arrival, until fewer than `limit` permits are held for the key.
    pub(crate) async fn acquire(&self, key: &str, limit: usize) -> OwnedSemaphorePermit {
        self.semaphore(key, limit).acquire_owned().await.expect("it is never closed")
    }

    fn semaphore(&self, key: &str, limit: usize) -> Arc<Semaphore> {
        let mut semaphores = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (key.to_owned(), limit);
        semaphores.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            semaphores.retain(|_, it| it.strong_count() > 0);
            let semaphore = Arc::new(Semaphore::new(limit));
            semaphores.insert(key, Arc::downgrade(&semaphore));
            semaphore
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn each_key_has_its_own_limit_and_unused_keys_are_forgotten() {
        let semaphores = Semaphores::default();
        let acquire = |key| semaphores.acquire(key, 2).now_or_never();
        let (first, _second) = (acquire("a").unwrap(), acquire("a").unwrap());
        assert!(acquire("b").is_some() && acquire("c").is_some());
        assert!(acquire("a").is_none());
        drop(first);
        assert!(acquire("a").is_some());
        assert_eq!(semaphores.0.lock().unwrap().len(), 2);
    }
}
