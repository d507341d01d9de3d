//! Garbage collection. A sweep lists the device's objects, and deletes those that it has found unneeded for the whole
//! delay, whether a checkpoint replaced them or an interrupted one left them behind. An unneeded object is never needed
//! again: IDs are not reused, and a rollback only goes to a snapshot. Objects of later epochs are a later owner's.

use std::collections::{BTreeMap, BTreeSet};

use nilas_base::Monotonic;

use super::Device;
use crate::Error;
use crate::format::{MapPart, ObjectId};
use crate::mutation::Mutation;

/// Sweeps within the delay, while the head changes or garbage waits.
const SWEEPS_PER_DELAY: u32 = 4;
/// Sweeps that an idle device skips in a row. The next one finds uploads that reached the origin late.
const SKIPPED_SWEEPS_MAX: u32 = 23;

/// The keys of unneeded objects, and since when they are known to be so.
type Garbage = BTreeMap<String, Monotonic>;

impl Device {
    /// Runs until the device is closed. It may be cancelled at any time.
    pub(super) async fn run_collection(&self) {
        let (mut garbage, mut swept_revision, mut skipped) = (Garbage::new(), None, 0);
        while self.check_open().is_ok() {
            let revision = Some(self.head.borrow().head.revision);
            if revision == swept_revision && garbage.is_empty() && skipped < SKIPPED_SWEEPS_MAX {
                skipped += 1;
            } else {
                match self.sweep(&mut garbage).await {
                    Ok(()) => (swept_revision, skipped) = (revision, 0),
                    Err(_) if self.check_open().is_err() => return,
                    Err(error) => self.note_failure(&error),
                }
            }
            self.store.reactor().sleep(self.store.settings().delete_delay / SWEEPS_PER_DELAY).await;
        }
    }

    async fn sweep(&self, garbage: &mut Garbage) -> Result<(), Error> {
        self.find_pinned().await?;
        let folder = &self.content.lineage.own;
        let listed = self.store.objects.list(&folder.path).await?;
        // While the lock is free, every upload has reached the head, and the map in memory is the head's.
        let upkeep = self.upkeep.lock().await;
        self.check_open()?;
        let Some(pinned) = &upkeep.pinned else { return Ok(()) };
        let head = self.current_head();
        let maps = head.snapshots.iter().flat_map(|snapshot| &snapshot.map).chain(&head.map);
        let maps: BTreeSet<&ObjectId> = maps.collect();
        let is_needed = |id: ObjectId| {
            self.content.map.borrow().uses(id)
                || maps.contains(&id)
                || (pinned.contains(&id) && !Mutation::SnapshotPackDeleted.is_planted())
        };
        let is_garbage = |(incarnation, id): (u64, ObjectId)| {
            id.epoch() <= head.epoch && !(incarnation == folder.incarnation && is_needed(id))
        };
        let (now, known) = (self.store.local.now(), std::mem::take(garbage));
        let mut due = BTreeMap::new();
        for object in listed.iter().filter(|it| folder.parse(&it.key).is_some_and(is_garbage)) {
            let since = known.get(&object.key).copied().unwrap_or(now);
            garbage.insert(object.key.clone(), since);
            if now.since(since) >= self.store.settings().delete_delay {
                due.insert(object.key.clone(), object.bytes);
            }
        }
        self.set_stored_bytes(listed.iter().map(|object| object.bytes).sum());
        drop(upkeep);
        if !due.is_empty() {
            self.confirm().await?;
            self.store.delete(due.keys()).await?;
            self.set_stored_bytes(self.stored_bytes.get().saturating_sub(due.values().sum()));
        }
        Ok(())
    }

    /// Reads the maps of the snapshots, unless their packs are known. That can take long, so it does not hold the lock.
    async fn find_pinned(&self) -> Result<(), Error> {
        if self.upkeep.lock().await.pinned.is_some() {
            return Ok(());
        }
        let parts = || -> BTreeSet<ObjectId> {
            self.head.borrow().head.snapshots.iter().flat_map(|it| it.map.clone()).collect()
        };
        let get = async |key, range| self.store.get(key, range).await;
        let (mut pinned, mut read) = (BTreeSet::new(), BTreeSet::new());
        loop {
            for id in &parts() - &read {
                let part = MapPart::load(self.content.lineage.folder(id), id, &get).await?;
                pinned.extend(part.packs.into_iter().map(|(pack, _)| pack));
                read.insert(id);
            }
            let mut upkeep = self.upkeep.lock().await;
            if parts() == read {
                upkeep.pinned = Some(pinned);
                return Ok(());
            }
            if !read.is_subset(&parts()) {
                (pinned, read) = (BTreeSet::new(), BTreeSet::new());
            }
        }
    }
}
