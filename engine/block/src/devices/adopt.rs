//! A device belongs to the write-back layout that has its log. Logs of different layouts cannot fence each other, so a
//! node with another layout refuses the device until an operator has it adopted. A head of version 1 names no layout,
//! and belongs to the one that has a log for it.
//!
//! An adoption would cut off a client of the former layout, and lose the writes that it gets acknowledged until the next
//! checkpoint. The two layouts share only the bucket, so the adopter asks there:
//!
//! 1. It reads the head, and then writes the object `adoption` beside it.
//! 2. An owner with clients or dirty data looks for that object regularly, and when its first client connects. It objects
//!    by deleting the object, and then by writing the head again (`device::objection`).
//! 3. If the object is still there after two such intervals, the adopter replaces the head that it had read. That fails if
//!    an objection or a checkpoint has come since.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use nilas_durable::{Condition, LogError};
use nilas_ec::Durability;

use super::{Devices, Entry, Operation};
use crate::format::{Head, Replay, adoption_key, check_name};
use crate::{Error, ErrorKind};

/// How far an adoption advances the head's sequence number. No log holds so many writes, so those that any log still
/// has from before count as uploaded, and are never replayed over later ones.
const SEQUENCE_GAP: u64 = 1 << 32;
/// How long the former owner has to object, and how often the adopter checks whether it has.
const OBJECTION_TIME: Duration = Duration::from_secs(12);
const OBJECTION_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// One change of the head may be an owner's start or its last checkpoint, so the adopter asks once more.
const ANNOUNCEMENTS_MAX: usize = 2;

/// The durability of a device in a layout that lacks its log. A head does not say whether `local` was chosen.
fn choice_of(head: &Head) -> Option<Durability> {
    head.is_quorum.then_some(Durability::Quorum)
}

impl Devices {
    async fn has_log(&self, name: &str) -> Result<bool, Error> {
        match self.store.local.find_log(&self.store.shared.log_name(name)).await {
            Ok(_) => Ok(true),
            Err(LogError::NotFound) => Ok(false),
            Err(error) => Err(Error::of_log(name, error)),
        }
    }

    /// Fails for a device that has no log in this layout, unless it was copied within the layout.
    pub(super) async fn ensure_log(&self, name: &str) -> Result<(), Error> {
        if self.has_log(name).await? {
            return Ok(());
        }
        let stored = self.store.live_head(name).await?;
        if stored.extension.is_none() {
            return Err(Error::foreign(name));
        }
        self.store.check_layout(name, &stored)?;
        self.store.create_log(name, choice_of(&stored.head)).await
    }

    /// Makes a device belong to this layout, with the content that the bucket has.
    pub(crate) async fn adopt(self: &Rc<Self>, name: &str) -> Result<(), Error> {
        check_name(name)?;
        let (store, had_log) = (&self.store, self.has_log(name).await?);
        let announcement = adoption_key(&store.settings().prefix, name);
        for _ in 0..ANNOUNCEMENTS_MAX {
            let old = store.live_head(name).await?;
            match &old.extension {
                None if had_log => return self.manage(name, Operation::Bind).await,
                Some(extension) if extension.layout == store.layout_id() => return Ok(()),
                _ => {}
            }
            if self.meets_objection(&announcement).await? {
                break;
            }
            if store.live_head(name).await?.etag != old.etag {
                continue;
            }
            store.create_log(name, choice_of(&old.head)).await?;
            let mut extension = old.extended(store.layout_id());
            extension.layout = store.layout_id();
            let sequence = old.head.sequence.saturating_add(SEQUENCE_GAP);
            let head = Head { sequence, ..old.head.clone() };
            if store.swap_head(name, Some(&old), &head, Some(&extension)).await?.is_some() {
                // If this fails, the device's next client removes the object.
                let _ = store.objects.delete(&announcement).await;
                return Ok(());
            }
        }
        let message = format!(
            "device {name} is in use on a node of another write-back layout, and adopting it would \
             lose writes; disconnect its clients or stop that node with SIGTERM, and try again"
        );
        Err(Error::new(ErrorKind::Conflict, message))
    }

    /// Announces an adoption, and returns whether an owner has removed the announcement in time.
    async fn meets_objection(&self, announcement: &str) -> Result<bool, Error> {
        let store = &self.store;
        store.objects.put(announcement, Bytes::new(), Condition::None).await?;
        let deadline = store.local.now().after(OBJECTION_TIME);
        while store.local.now() < deadline {
            store.reactor().sleep(OBJECTION_POLL_INTERVAL).await;
            if store.objects.head(announcement).await?.is_none() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Frees the log of a device that another layout has adopted. Returns whether it did.
    pub(super) async fn discard_adopted(&self, name: &str, entry: &Entry) -> bool {
        let _lock = entry.lock.lock().await;
        let Ok(stored) = self.store.live_head(name).await else { return false };
        let Some(log) = entry.open_log().filter(|_| entry.device.borrow().is_none()) else {
            return false;
        };
        let replay = Replay::new(name, &stored.head, &entry.records.borrow());
        if self.store.check_layout(name, &stored).is_ok()
            || !replay.is_ok_and(|replay| replay.writes.is_empty())
        {
            return false;
        }
        if !entry.records.take().is_empty() {
            tracing::warn!(
                device = name,
                "another write-back layout has adopted a block device; any writes that this node \
                 had not uploaded by then are lost"
            );
        }
        log.release(log.end());
        true
    }
}
