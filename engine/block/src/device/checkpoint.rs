//! Checkpoints, and the rewriting of packs that are mostly dead. Both upload packs and then replace the head.
//! The map in memory changes before the head does. That is safe because the frozen writes stay on top of it, and
//! because neither can fail without closing the device.

use std::collections::BTreeSet;

use super::merge::OnDamage;
use super::{Device, Upkeep};
use crate::dirty::Layer;
use crate::format::{Change, Extension, Head, ObjectId, Pack, PackIndex};
use crate::{Error, ErrorKind};

/// The trims that a head lists before the map is saved again.
const TRIMS_PER_MAP: usize = 4096;
/// The full packs that one round of rewriting produces, and the packs that it reads. Checkpoints run in between.
const REWRITE_OUTPUT_PACKS_MAX: usize = 8;
const REWRITE_INPUT_PACKS_MAX: usize = 64;

impl Device {
    pub(super) async fn run_checkpoints(&self) -> Result<(), Error> {
        let (local, interval) = (&self.store.local, self.store.settings().checkpoint_interval);
        let (mut due, mut has_rewritten) = (local.now().after(interval), false);
        loop {
            let pause = if has_rewritten { Default::default() } else { due.since(local.now()) };
            let wanted =
                self.store.reactor().timeout(pause, self.wants_checkpoint.notified()).await;
            let mut upkeep = self.upkeep.lock().await;
            self.check_open()?;
            if wanted.is_ok() || local.now() >= due {
                due = local.now().after(interval);
                self.checkpoint_if_dirty().await?;
            }
            has_rewritten = self.rewrite(&mut upkeep).await?;
        }
    }

    /// Needs the lock.
    pub(super) async fn checkpoint_if_dirty(&self) -> Result<(), Error> {
        if self.dirty_bytes.get() == 0 {
            return Ok(());
        }
        self.checkpoint(false, |_| ()).await
    }

    /// Moves all writes so far to the bucket. `edit` sees the new head, which has no changes if `saves_map`. Needs the lock.
    pub(super) async fn checkpoint(
        &self,
        saves_map: bool,
        edit: impl FnOnce(&mut Head),
    ) -> Result<(), Error> {
        let (sequence, position) = (self.sequence.get(), self.log.end());
        let touched = {
            let mut dirty = self.content.dirty.borrow_mut();
            dirty.frozen = std::mem::take(&mut dirty.recent);
            dirty.frozen.touched()
        };
        self.frozen_bytes.set(self.dirty_bytes.get());
        let mut changes = self.upload_chunks(&touched.chunks, OnDamage::MarkPages).await?;
        changes.extend(touched.trims.into_iter().map(|(start, end)| Change::Trim(start, end)));
        let mut head = Head { sequence, ..self.next_head(changes, saves_map).await? };
        edit(&mut head);
        self.commit(head).await?;
        self.content.dirty.borrow_mut().frozen = Layer::default();
        self.log.release(position);
        self.store.rebalance_lane(&self.name);
        self.set_dirty_bytes(self.dirty_bytes.get() - self.frozen_bytes.take());
        self.store.counters().checkpoints.add(1);
        Ok(())
    }

    /// Applies changes to the map, and returns a head that describes it.
    async fn next_head(&self, changes: Vec<Change>, saves_map: bool) -> Result<Head, Error> {
        let mut head = self.current_head();
        head.record(&mut self.content.map.borrow_mut(), changes);
        let packs = head.changes.iter().filter(|it| matches!(it, Change::Pack(..))).count();
        if packs >= self.store.settings().packs_per_map
            || head.changes.len() - packs >= TRIMS_PER_MAP
            || (saves_map && !head.changes.is_empty())
        {
            (head.map, head.changes) = (self.save_map().await?, Vec::new());
        }
        Ok(Head { stored_bytes: self.stored_bytes.get(), ..head })
    }

    async fn save_map(&self) -> Result<Vec<ObjectId>, Error> {
        let (folder, count) = (&self.content.lineage.own, self.store.settings().map_part_chunks);
        let (mut parts, mut start) = (Vec::new(), 0);
        loop {
            let part =
                self.content.map.borrow().part(folder.incarnation, self.new_id(), start, count);
            let Some((last, ..)) = part.entries.last() else { return Ok(parts) };
            start = last + 1;
            self.upload(&folder.map_key(part.id), &part.encode()).await?;
            parts.push(part.id);
        }
    }

    /// Replaces the head. If it is no longer this node's, the log is closed, so that the device is opened anew.
    pub(super) async fn commit(&self, head: Head) -> Result<(), Error> {
        let extension = self.head.borrow().extension.clone();
        self.commit_with(head, extension.as_ref()).await
    }

    /// The same with another extension.
    pub(super) async fn commit_with(
        &self,
        head: Head,
        extension: Option<&Extension>,
    ) -> Result<(), Error> {
        let old = self.head.borrow().clone();
        let swap = async || self.store.swap_head(&self.name, Some(&old), &head, extension).await;
        match self.persist(swap).await {
            Ok(Some(stored)) => {
                self.head.replace(stored);
                self.content.forget_unused_packs();
                Ok(())
            }
            // Whoever has closed the device is in charge of the log.
            Err(error) if error.kind == ErrorKind::Fenced => Err(error),
            failed => {
                self.log.close();
                Err(failed.err().unwrap_or_else(|| Error::fenced(&self.name)))
            }
        }
    }

    /// Moves the live chunks of some packs to new ones. Returns whether there were such packs.
    async fn rewrite(&self, upkeep: &mut Upkeep) -> Result<bool, Error> {
        let packs = self.packs_to_rewrite(upkeep);
        if packs.is_empty() {
            return Ok(false);
        }
        let (folder, mut chunks) = (&self.content.lineage.own, BTreeSet::new());
        for pack in &packs {
            let (key, range) = (folder.pack_key(pack.id), PackIndex::range(pack.chunks));
            let bytes = self.persist(async || self.store.get_available(&key, range).await).await?;
            match PackIndex::decode(folder, pack.id, &bytes) {
                Ok(index) => {
                    let is_live =
                        |it: &u32| self.content.map.borrow().pack_of(*it) == Some(pack.id);
                    chunks.extend(index.chunks.into_iter().filter(is_live));
                }
                Err(error) => tracing::error!(device = self.name, "cannot rewrite a pack: {error}"),
            }
        }
        let changes = self.upload_chunks(&Vec::from_iter(chunks), OnDamage::Skip).await?;
        if !changes.is_empty() {
            self.commit(self.next_head(changes, false).await?).await?;
        }
        let map = self.content.map.borrow();
        upkeep.damaged.extend(packs.iter().map(|pack| pack.id));
        upkeep.damaged.retain(|pack| map.uses(*pack));
        let moved = packs.iter().filter(|pack| !map.uses(pack.id)).count();
        self.store.counters().rewritten_packs.add(moved as u64);
        Ok(true)
    }

    /// Packs that are less than half live, and small ones if there are many, the emptiest first. Those of snapshots and
    /// of a clone's source are left alone, since rewriting them would free nothing.
    fn packs_to_rewrite(&self, upkeep: &Upkeep) -> Vec<Pack> {
        let Some(pinned) = &upkeep.pinned else { return Vec::new() };
        let (map, settings) = (self.content.map.borrow(), self.store.settings());
        let is_sparse = |pack: &Pack| 2 * pack.live < u32::from(pack.chunks);
        let is_small = |pack: &Pack| 2 * (pack.live as usize) < settings.pack_chunks();
        let is_free = |pack: &Pack| {
            !pinned.contains(&pack.id)
                && !upkeep.damaged.contains(&pack.id)
                && !self.content.lineage.is_inherited(pack.id)
        };
        let packs =
            map.packs().copied().filter(|it| (is_sparse(it) || is_small(it)) && is_free(it));
        let mut packs: Vec<Pack> = packs.collect();
        if packs.len() <= settings.small_packs_max.max(1) {
            packs.retain(is_sparse);
        }
        packs.sort_by_key(|pack| (!is_sparse(pack), pack.live));
        let (mut chunks, chunks_max) = (0, REWRITE_OUTPUT_PACKS_MAX * settings.pack_chunks());
        let fitting = packs.into_iter().take(REWRITE_INPUT_PACKS_MAX).take_while(|pack| {
            let is_within = chunks < chunks_max;
            chunks += pack.live as usize;
            is_within
        });
        fitting.collect()
    }
}
