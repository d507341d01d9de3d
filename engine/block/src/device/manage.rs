//! The management operations that an open device carries out. Each is one replacement of the head.
//! Once one has started to write, it runs until the origin confirms it or the device is closed.

use tokio::sync::MutexGuard;

use super::{Device, Upkeep};
use crate::format::{ChunkMap, Head, Hold, Snapshot, Writers};
use crate::{Error, ErrorKind};

const SNAPSHOTS_MAX: usize = 256;
/// The clones of all snapshots of a device. Its head names each.
const CLONES_MAX: usize = 1024;

/// Keeps clients out until it is dropped.
pub(crate) struct Exclusive<'a>(&'a Device);

impl Drop for Exclusive<'_> {
    fn drop(&mut self) {
        self.0.is_exclusive.set(false);
    }
}

impl Device {
    async fn lock(&self) -> Result<MutexGuard<'_, Upkeep>, Error> {
        let limit = self.store.settings().request_time_max;
        let upkeep = self.store.reactor().timeout(limit, self.upkeep.lock()).await;
        self.check_open()?;
        upkeep.map_err(|_| {
            let message = format!(
                "device {} is waiting for the origin, and nothing was changed; try again later",
                self.name
            );
            Error::new(ErrorKind::Unavailable, message)
        })
    }

    /// Fails if clients stay connected.
    pub(crate) async fn exclude_clients(&self) -> Result<Exclusive<'_>, Error> {
        let is_free = || self.clients.get() == 0 && !self.is_exclusive.get();
        self.store.wait_for_disconnect(&self.name, is_free).await?;
        self.is_exclusive.set(true);
        Ok(Exclusive(self))
    }

    /// Leaves all writes so far in the bucket.
    pub(crate) async fn upload_all(&self) -> Result<(), Error> {
        let _upkeep = self.upkeep.lock().await;
        self.check_open()?;
        self.checkpoint_if_dirty().await
    }

    /// Closes the device, and waits until it has stopped writing to the bucket.
    pub(crate) async fn stop(&self) {
        self.close();
        drop(self.upkeep.lock().await);
    }

    pub(crate) async fn grow(&self, size_bytes: u64) -> Result<(), Error> {
        let _upkeep = self.lock().await?;
        if size_bytes < self.size() {
            let (name, size) = (&self.name, self.size());
            let message =
                format!("device {name} has {size} bytes and cannot shrink; choose a larger size");
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        self.commit(Head { size_bytes, ..self.current_head() }).await
    }

    pub(crate) async fn snapshot(&self, name: String) -> Result<(), Error> {
        let mut upkeep = self.lock().await?;
        let (head, device) = (self.current_head(), &self.name);
        if head.snapshot(&name).is_ok() {
            let message =
                format!("{device}@{name} exists; choose another name, or delete it first");
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        if head.snapshots.len() >= SNAPSHOTS_MAX {
            let message =
                format!("device {device} has {SNAPSHOTS_MAX} snapshots; delete one first");
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        let created_unix_seconds = self.store.reactor().clock().wall().0 / 1000;
        let add = |head: &mut Head| {
            let (size_bytes, map) = (head.size_bytes, head.map.clone());
            head.snapshots.push(Snapshot { name, created_unix_seconds, size_bytes, map });
        };
        self.checkpoint(true, add).await?;
        if let Some(pinned) = &mut upkeep.pinned {
            pinned.extend(self.content.map.borrow().packs().map(|pack| pack.id));
        }
        Ok(())
    }

    pub(crate) async fn delete_snapshot(&self, name: &str) -> Result<(), Error> {
        let mut upkeep = self.lock().await?;
        let mut head = self.current_head();
        head.snapshot(name)?;
        head.snapshots.retain(|snapshot| snapshot.name != name);
        let mut extension = self.head.borrow().extension.clone();
        if let Some(extension) = &mut extension {
            let holds = extension.holds.extract_if(.., |hold| hold.snapshot == name).collect();
            self.store.check_no_clones(&self.name, holds).await?;
        }
        upkeep.pinned = None;
        self.commit_with(head, extension.as_ref()).await
    }

    /// Keeps a snapshot for a clone that is about to be created.
    pub(crate) async fn hold(&self, hold: Hold) -> Result<(), Error> {
        let _upkeep = self.lock().await?;
        let stored = self.stored_head();
        stored.head.snapshot(&hold.snapshot)?;
        let mut extension = stored.extended(self.store.layout_id());
        extension.holds.retain(|other| *other != hold);
        if extension.holds.len() >= CLONES_MAX {
            extension.holds = self.store.holds_of_clones(&self.name, extension.holds).await?;
        }
        if extension.holds.len() >= CLONES_MAX {
            let message = format!("device {} has {CLONES_MAX} clones; delete one first", self.name);
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        extension.holds.push(hold);
        // Written even if the hold was there, which shows that this node still owns the head.
        self.commit_with(stored.head, Some(&extension)).await
    }

    pub(crate) async fn set_writers(&self, writers: Writers) -> Result<(), Error> {
        if self.head.borrow().writers() == writers {
            return self.confirm().await;
        }
        let _exclusive = self.exclude_clients().await?;
        let _upkeep = self.lock().await?;
        let stored = self.stored_head();
        let mut extension = stored.extended(self.store.layout_id());
        extension.writers = writers;
        self.commit_with(stored.head, Some(&extension)).await
    }

    /// Changes only the head's ETag.
    pub(super) async fn rewrite_head(&self) -> Result<(), Error> {
        let _upkeep = self.lock().await?;
        self.commit(self.current_head()).await
    }

    /// Names this node's layout in the head.
    pub(crate) async fn bind(&self) -> Result<(), Error> {
        let _upkeep = self.lock().await?;
        let stored = self.stored_head();
        let extension = stored.extended(self.store.layout_id());
        self.commit_with(stored.head, Some(&extension)).await
    }

    pub(crate) async fn roll_back(&self, name: &str) -> Result<(), Error> {
        self.current_head().snapshot(name)?;
        let _exclusive = self.exclude_clients().await?;
        let _upkeep = self.lock().await?;
        let head = self.current_head();
        let Snapshot { size_bytes, map: parts, .. } = head.snapshot(name)?.clone();
        let get = async |key, range| self.store.get(key, range).await;
        let map = ChunkMap::load(&self.content.lineage, &parts, &[], &get).await?;
        // Covering the log without applying it discards its writes.
        let (sequence, allocated_bytes) = (self.sequence.get(), map.allocated_bytes());
        let changes = Vec::new();
        self.commit(Head { size_bytes, allocated_bytes, sequence, map: parts, changes, ..head })
            .await?;
        self.content.map.replace(map);
        self.content.dirty.take();
        self.log.release(self.log.end());
        self.set_dirty_bytes(0);
        Ok(())
    }
}
