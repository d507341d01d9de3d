//! Shows whether a lane's writes complete: passively to the first shard, and on request to any member.

use std::rc::Rc;
use std::time::Duration;

use nilas_ec::StoreId;
use nilas_ec::message::Refusal;

use super::Lane;
use crate::transport::{REQUEST_TIME_MAX, v2};
use crate::{Counter, Local};

/// Counts the starts and the ends of a writer's I/O, so it is odd while some is in flight.
#[derive(Default)]
pub(crate) struct Activity(Counter);

impl Activity {
    /// The number of starts and ends so far, and whether I/O is in flight.
    pub(crate) fn read(&self) -> (u64, bool) {
        let changes = self.0.get();
        (changes, !changes.is_multiple_of(2))
    }
}

impl Lane {
    fn activity(&self) -> &Activity {
        &self.node.lane_activity[usize::from(self.number)]
    }

    /// Runs I/O of the writer, which has one such operation at a time.
    pub(super) async fn watched<T>(&self, io: impl Future<Output = T>) -> T {
        self.activity().0.add(1);
        let result = io.await;
        self.activity().0.add(1);
        result
    }

    /// Makes sure that the writer syncs soon. An idle one rewrites its tail pages, which takes no space.
    pub(crate) fn request_sync(&self) {
        let (_, is_busy) = self.activity().read();
        if !is_busy {
            self.is_tail_outdated.set(true);
            self.has_work.notify_one();
        }
    }

    /// Waits until one more sync has completed.
    pub(crate) async fn prove_sync(&self) -> Result<(), Refusal> {
        let before = self.syncs.get();
        self.request_sync();
        while self.syncs.get() == before {
            let waited = self.reactor.timeout(REQUEST_TIME_MAX, self.has_synced.notified()).await;
            if waited.is_err() || self.node.is_failed() {
                return Err(Refusal::Unavailable);
            }
        }
        Ok(())
    }
}

impl Local {
    /// Whether a store completes a sync within `limit`.
    pub async fn can_sync(self: &Rc<Self>, store: StoreId, limit: Duration) -> bool {
        self.send_v2(store, v2::Request::Sync, limit).await.is_ok()
    }
}
