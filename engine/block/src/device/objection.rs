//! The owner's side of an adoption by another layout, which `devices::adopt` describes.

use std::time::Duration;

use super::Device;
use crate::format::adoption_key;

/// How often a device in use looks for an announcement. An adopter waits for more than two of these.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a device's first client waits for a look at the bucket. In an origin outage it is served without one.
const LOOK_TIME_MAX: Duration = Duration::from_secs(2);

impl Device {
    /// Runs until the device is closed. It may be cancelled once that has happened.
    pub(super) async fn run_objections(&self) {
        while self.check_open().is_ok() {
            self.store.reactor().sleep(LOOK_INTERVAL).await;
            if self.clients.get() > 0 || self.dirty_bytes.get() > 0 {
                self.object_to_adoption(LOOK_INTERVAL).await;
            }
        }
    }

    /// Another layout cannot fence the log, so an idle device would otherwise notice an adoption only at its next
    /// checkpoint, after it has acknowledged writes. A head that is ahead of the log was adopted and given back.
    pub(crate) async fn close_if_adopted(&self) {
        // An adopter removes its announcement only after it has replaced the head, so in this order one of them is seen.
        if !self.object_to_adoption(LOOK_TIME_MAX).await {
            return;
        }
        let reading = self.store.head(&self.name);
        let Ok(Ok(Some(stored))) = self.store.reactor().timeout(LOOK_TIME_MAX, reading).await
        else {
            return;
        };
        let is_adopted = stored.head.is_deleted
            || stored.head.sequence > self.sequence.get()
            || self.store.check_layout(&self.name, &stored).is_err();
        // Whoever has closed the device is in charge of the log.
        if is_adopted && self.check_open().is_ok() {
            self.log.close();
        }
    }

    /// Makes an announced adoption fail. Returns false if the origin is silent for `limit`.
    async fn object_to_adoption(&self, limit: Duration) -> bool {
        let (objects, reactor) = (&self.store.objects, self.store.reactor());
        let announcement = adoption_key(&self.store.settings().prefix, &self.name);
        let Ok(found) = reactor.timeout(limit, objects.head(&announcement)).await else {
            return false;
        };
        if !matches!(found, Ok(Some(_))) {
            return true;
        }
        tracing::warn!(
            device = self.name,
            "refusing an adoption by another write-back layout, because the block device is in use"
        );
        // The deletion needs no lock, which a slow checkpoint may hold. Either step alone stops the adopter.
        let deleted = objects.delete(&announcement).await.map_err(Into::into);
        if let Err(error) = self.rewrite_head().await.and(deleted) {
            self.note_failure(&error);
        }
        true
    }
}
