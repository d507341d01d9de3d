//! The mappings of one home shard, within a budget in bytes.
//!
//! Eviction is second chance (CLOCK): an entry that was read since the hand last passed is spared once. An eviction
//! costs one origin request. Dropping an entry, or borrowing it for a change, revokes its replicas on other shards.
//!
//! Idle entries are packed to about a quarter of their size (`packed`), and unpacked when they are looked up. Packing
//! has its own hand, which new entries advance. So a scan through many objects leaves few unpacked, while entries that
//! are read repeatedly stay unpacked as long as the budget has room.
//!
//! Entries are found by a 64-bit hash of their names. Names with the same hash evict each other.

use std::hash::BuildHasher;
use std::ops::Deref;
use std::sync::Arc;

use nilas_base::{HashSet, Monotonic};
use nilas_origin::IdentityId;

use super::packed::{Packer, Record};
use super::queue::Queue;
use super::{Basis, Entry, Mapping};
use crate::object::identity::{Geometry, NameRef};
use crate::object::revocation::{Revoker, Stamp};

/// This many entries stay unpacked, read or not, while the budget has room.
const UNPACKED_MIN: usize = 512;
/// Entries that are considered for packing when one is added. One that was read is passed over once, so it takes more
/// than two to reduce their number.
const PACKING_STEPS: usize = 3;
/// Packing steps when the budget is exceeded. The limit bounds the search among entries that cannot be packed.
const URGENT_PACKING_STEPS_MAX: usize = 256;
/// A full table packs instead of evicting while unpacked entries take more than this fraction of the budget.
const UNPACKED_DIVISOR: u64 = 8;
/// Identities that are remembered for one object: 4 KiB, which a hit of such an identity searches.
const READERS_MAX: usize = 256;

/// An incremental pass over all entries. Each kind has its own cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Walk {
    /// A checkpoint of the journal.
    Checkpoint,
    /// A search for files that no table lists any more.
    Unlisted,
}

/// The cursor of [`MappingTable::list_next`], after those of [`Walk`].
const LISTING: usize = 2;
const WALKS: usize = 3;

/// A read-only view of an entry.
pub(crate) enum EntryRef<'a> {
    Borrowed(&'a Entry),
    /// A copy of a packed one.
    Owned(Entry),
}

impl Deref for EntryRef<'_> {
    type Target = Entry;

    fn deref(&self) -> &Entry {
        match self {
            EntryRef::Borrowed(entry) => entry,
            EntryRef::Owned(entry) => entry,
        }
    }
}

/// Mappings by name.
#[derive(Debug)]
pub struct MappingTable {
    /// All entries in the order of eviction, with a cursor for each walk. The record of an unpacked one is empty.
    order: Queue<Record, WALKS>,
    /// In the order of packing.
    unpacked: Queue<Entry>,
    unpacked_bytes: u64,
    packer: Packer,
    /// The weight of the largest mapping so far.
    mapping_bytes_max: u64,
    budget_bytes: u64,
    /// The part of the budget that is temporarily reserved; see [`MappingTable::lend`].
    lent_bytes: u64,
    /// The part of the budget that this shard's replicas take.
    replica_bytes: u64,
    evicted: u64,
    evicted_reported: u64,
}

/// Uses the same hasher as all maps of the node.
#[inline]
fn hash_of(name: NameRef<'_>) -> u64 {
    HashSet::<()>::default().hasher().hash_one(name)
}

impl MappingTable {
    /// An empty table that never holds more than `budget_bytes`.
    pub fn new(budget_bytes: u64) -> MappingTable {
        MappingTable {
            order: Queue::new(),
            unpacked: Queue::new(),
            unpacked_bytes: 0,
            packer: Packer::default(),
            mapping_bytes_max: 0,
            budget_bytes,
            lent_bytes: 0,
            replica_bytes: 0,
            evicted: 0,
            evicted_reported: 0,
        }
    }

    /// Looks up an entry, counts a read, and revokes the entry's replicas.
    pub fn get(&mut self, name: NameRef<'_>) -> Option<&mut Entry> {
        self.look_up(name).map(Entry::for_change)
    }

    /// As [`MappingTable::get`] without revoking replicas, for a caller whose changes can only extend the entry's use.
    pub(crate) fn look_up(&mut self, name: NameRef<'_>) -> Option<&mut Entry> {
        let entry = self.find(name)?;
        (entry.read_since, entry.is_in_use) = (true, true);
        Some(entry)
    }

    /// As [`MappingTable::get`] without counting a read.
    pub fn peek(&mut self, name: NameRef<'_>) -> Option<&mut Entry> {
        self.find(name).map(Entry::for_change)
    }

    /// The entry of a name, without counting a read. A packed one stays packed.
    pub(crate) fn entry(&self, name: NameRef<'_>) -> Option<EntryRef<'_>> {
        let hash = hash_of(name);
        let entry = match self.unpacked.get(hash) {
            Some(entry) => EntryRef::Borrowed(entry),
            None => EntryRef::Owned(self.packer.unpack(self.order.get(hash)?)),
        };
        entry.is_of(name).then_some(entry)
    }

    #[inline]
    fn find(&mut self, name: NameRef<'_>) -> Option<&mut Entry> {
        let hash = hash_of(name);
        let position = self.unpacked.position(hash).or_else(|| self.unpack(hash))?;
        let (_, entry) = self.unpacked.at(position)?;
        entry.is_of(name).then_some(entry)
    }

    /// Returns the entry's position among the unpacked ones, unless it is unknown or the budget is too small for it.
    #[cold]
    fn unpack(&mut self, hash: u64) -> Option<usize> {
        let entry = self.take(hash)?;
        // One that was read before belongs to the working set, which may grow.
        if !entry.read_since {
            self.pack_idle();
        }
        self.add_unpacked(hash, entry);
        self.evict_sparing(Some(hash));
        debug_assert!(self.order.get(hash).is_none_or(Record::is_empty), "it is not packed again");
        self.unpacked.position(hash)
    }

    /// Takes an entry out in either form. Its empty record stays in `order`, for the caller to reuse or remove.
    fn take(&mut self, hash: u64) -> Option<Entry> {
        let record = std::mem::take(self.order.get_mut(hash)?);
        if record.is_empty() {
            return self.take_unpacked(hash);
        }
        let entry = self.packer.unpack(&record);
        self.packer.release(record);
        Some(entry)
    }

    fn take_unpacked(&mut self, hash: u64) -> Option<Entry> {
        self.unpacked.remove(hash).inspect(|entry| self.unpacked_bytes -= entry.weight_bytes())
    }

    fn add_unpacked(&mut self, hash: u64, entry: Entry) {
        self.unpacked_bytes += entry.weight_bytes();
        self.unpacked.push_back(hash, entry);
    }

    fn add_packed(&mut self, hash: u64, entry: &Entry) {
        *self.order.get_mut(hash).expect("every entry has a record") = self.packer.pack(entry);
    }

    fn pack_idle(&mut self) {
        for _ in 0..PACKING_STEPS.min(self.unpacked.len().saturating_sub(UNPACKED_MIN)) {
            self.pack_next_if(|entry| !std::mem::take(&mut entry.is_in_use));
        }
    }

    /// Packs the first unpacked entry, or moves it to the end.
    fn pack_next_if(&mut self, is_due: impl FnOnce(&mut Entry) -> bool) {
        let Some((hash, mut entry)) = self.unpacked.pop_front() else { return };
        if is_due(&mut entry) && entry.may_be_packed() {
            self.unpacked_bytes -= entry.weight_bytes();
            self.add_packed(hash, &entry);
        } else {
            self.unpacked.push_back(hash, entry);
        }
    }

    /// A stamp that is current until the entry is changed or dropped.
    pub(crate) fn stamp(&mut self, name: NameRef<'_>) -> Option<Stamp> {
        let revoker = &mut self.find(name)?.revoker;
        let added_bytes = if revoker.is_none() { Revoker::BYTES } else { 0 };
        let stamp = revoker.get_or_insert_default().stamp();
        self.unpacked_bytes += added_bytes;
        self.evict_to_budget();
        Some(stamp)
    }

    /// Whether replicas take less than half of their share.
    pub(crate) fn has_ample_room_for_replicas(&self) -> bool {
        self.replica_bytes < self.budget_bytes / REPLICA_DIVISOR / 2
    }

    /// Takes memory for a replica from the budget, unless replicas have their share.
    pub(crate) fn reserve_replica(&mut self, bytes: u64) -> bool {
        let has_room = self.replica_bytes + bytes <= self.budget_bytes / REPLICA_DIVISOR;
        if has_room {
            self.replica_bytes += bytes;
            self.evict_to_budget();
        }
        has_room
    }

    /// Undoes [`MappingTable::reserve_replica`].
    pub(crate) fn release_replica(&mut self, bytes: u64) {
        self.replica_bytes -= bytes;
    }

    fn entry_bytes(&self) -> u64 {
        self.unpacked_bytes + self.packer.held_bytes()
    }

    fn entry_bytes_max(&self) -> u64 {
        (self.budget_bytes - self.lent_bytes).saturating_sub(self.replica_bytes)
    }

    /// Reserves `bytes` of the budget for temporary use elsewhere. Zero ends the reservation.
    pub fn lend(&mut self, bytes: u64) {
        self.lent_bytes = bytes.min(self.budget_bytes);
        self.evict_to_budget();
    }

    /// Bytes of mappings that could be installed without evicting others.
    pub fn room_bytes(&self) -> u64 {
        self.entry_bytes_max().saturating_sub(self.entry_bytes())
    }

    /// Whether a mapping could be installed that would evict no other.
    pub fn has_room(&self, mapping: &Mapping) -> bool {
        mapping.weight_bytes() <= self.room_bytes()
    }

    pub(crate) fn begin_walk(&mut self, walk: Walk) {
        self.order.cursors[walk as usize] = Some(0);
    }

    /// Advances a walk by at most `places` slots, or until `visit` returns false. Returns whether it reached the end.
    /// An entry that exists throughout the walk is visited at least once.
    pub fn walk(
        &mut self,
        walk: Walk,
        places: usize,
        mut visit: impl FnMut(&mut Entry) -> bool,
    ) -> bool {
        let Some(mut position) = self.order.cursors[walk as usize] else { return true };
        let stop = position.saturating_add(places).min(self.order.end());
        while position < stop {
            let goes_on = match self.order.at(position) {
                None => true,
                Some((hash, record)) if record.is_empty() => {
                    visit(self.unpacked.get_mut(hash).expect("it is not packed").for_change())
                }
                Some((_, record)) => self.packer.update(record, &mut visit),
            };
            if !goes_on {
                break;
            }
            position += 1;
        }
        let is_done = position >= self.order.end();
        self.order.cursors[walk as usize] = (!is_done).then_some(position);
        // A changed record may be longer.
        self.evict_to_budget();
        is_done
    }

    /// Makes [`MappingTable::list_next`] start from the beginning.
    pub(crate) fn begin_listing(&mut self) {
        self.order.cursors[LISTING] = Some(0);
    }

    /// The mappings in the next `places` slots; `None` after the last. Unlike a walk, this revokes no replica.
    pub(crate) fn list_next(&mut self, places: usize) -> Option<Vec<Arc<Mapping>>> {
        let start = self.order.cursors[LISTING]?;
        let end = start.saturating_add(places).min(self.order.end());
        self.order.cursors[LISTING] = (end < self.order.end()).then_some(end);
        let mappings = (start..end).filter_map(|position| match self.order.at(position)? {
            (hash, record) if record.is_empty() => {
                Some(Arc::clone(&self.unpacked.get(hash)?.mapping))
            }
            (_, record) => Some(self.packer.unpack(record).mapping),
        });
        Some(mappings.collect())
    }

    /// Installs a recovered mapping whose version is left as zeros. Computing all versions would take most of a restart's
    /// time, so each is computed on first use.
    pub(crate) fn install_unversioned(&mut self, entry: Entry, geometry: Geometry) {
        assert!(entry.basis == Basis::Recovered && entry.may_be_packed(), "it is packed at once");
        self.packer.geometry = Some(geometry);
        self.install(entry);
    }

    /// Installs or replaces a name's entry. Authorisations carry over if the version and bucket generation are
    /// unchanged.
    pub fn install(&mut self, mut entry: Entry) {
        let hash = hash_of(entry.mapping.name.as_ref().as_ref());
        match self.take(hash) {
            Some(old) => {
                if old.is_as_good_as(&entry) {
                    entry.journaled = old.journaled;
                }
                // A version is a digest of the name too.
                if old.mapping.version == entry.mapping.version {
                    entry.was_unchanged = true;
                    // The bucket's access rules may have changed with its generation.
                    if old.bucket_generation == entry.bucket_generation {
                        entry.readers = old.readers;
                        entry.is_foreign &= old.is_foreign;
                    }
                    entry.read_ahead_until = old.read_ahead_until;
                    entry.is_in_use = old.is_in_use;
                }
            }
            None => self.order.push_back(hash, Record::default()),
        }
        self.mapping_bytes_max = self.mapping_bytes_max.max(entry.mapping.weight_bytes());
        if entry.basis == Basis::Recovered && entry.may_be_packed() {
            self.add_packed(hash, &entry);
        } else {
            if !entry.is_in_use {
                self.pack_idle();
            }
            self.add_unpacked(hash, entry);
        }
        self.evict_to_budget();
    }

    /// Replaces a mapping with one that differs only in its tail, and keeps the entry's other state. Returns the entry,
    /// which must be journaled again, or `None` if the name no longer has that mapping.
    pub fn replace(&mut self, mapping: &Arc<Mapping>, by: Arc<Mapping>) -> Option<&mut Entry> {
        let entry = self.peek(mapping.name.as_ref().as_ref())?;
        if entry.mapping != *mapping {
            return None;
        }
        assert!(
            by.version == mapping.version && by.weight_bytes() == mapping.weight_bytes(),
            "the same fact about the same object"
        );
        (entry.mapping, entry.journaled) = (by, None);
        Some(entry)
    }

    /// Records that the origin has authorised an identity to read a version. Authorisations that have expired by
    /// `expired_by` may be dropped.
    pub fn allow(
        &mut self,
        mapping: &Mapping,
        identity: IdentityId,
        until: Monotonic,
        expired_by: Monotonic,
    ) {
        let name = mapping.name.as_ref().as_ref();
        if let Some(entry) = self.find(name)
            && entry.mapping.version == mapping.version
        {
            let before = entry.readers.weight_bytes();
            entry.for_change().readers.allow(identity, until, expired_by, READERS_MAX);
            let added_bytes = entry.readers.weight_bytes() - before;
            self.unpacked_bytes += added_bytes;
            self.evict_to_budget();
        }
    }

    /// Records that the origin has denied an identity access. Returns whether other identities may still be authorised.
    /// The denial of an isolated identity, such as revoked vended credentials or a wrong expected owner, does not
    /// affect others.
    pub fn refuse(&mut self, name: NameRef<'_>, identity: IdentityId) -> bool {
        let Some(entry) = self.peek(name) else { return false };
        let before = entry.readers.weight_bytes();
        entry.readers.refuse(identity);
        let freed_bytes = before - entry.readers.weight_bytes();
        let is_allowed_to_others =
            !entry.is_foreign || !entry.readers.is_empty() || identity.is_isolated();
        self.unpacked_bytes -= freed_bytes;
        is_allowed_to_others
    }

    /// Removes a name's entry. Returns whether there was one.
    pub fn forget(&mut self, name: NameRef<'_>) -> bool {
        let hash = hash_of(name);
        let Some(entry) = self.take(hash) else { return false };
        self.order.remove(hash);
        entry.is_of(name)
    }

    fn is_over_budget(&self) -> bool {
        self.entry_bytes() > self.entry_bytes_max()
    }

    fn evict_to_budget(&mut self) {
        self.evict_sparing(None);
    }

    /// Packs and evicts until the budget holds. The newest unpacked entry is not packed, and `spared` is evicted last.
    fn evict_sparing(&mut self, spared: Option<u64>) {
        let mut steps = self.unpacked.len().saturating_sub(1).min(URGENT_PACKING_STEPS_MAX);
        let share_bytes = self.budget_bytes / UNPACKED_DIVISOR;
        while self.is_over_budget() && self.unpacked_bytes > share_bytes && steps > 0 {
            self.pack_next_if(|_| true);
            steps -= 1;
        }
        // Reads of replicas leave no mark here, so those entries are spared for two rounds of the hand.
        let mut reprieves = 2 * self.order.len();
        while self.is_over_budget() {
            reprieves = reprieves.saturating_sub(1);
            let Some((hash, mut record)) = self.order.pop_front() else { return };
            let is_wanted = match self.unpacked.get_mut(hash) {
                Some(entry) => {
                    std::mem::take(&mut entry.read_since)
                        || (reprieves > 0 && entry.is_replicated())
                }
                None => record.take_read_since(),
            };
            if (is_wanted || spared == Some(hash)) && !self.is_empty() {
                self.order.push_back(hash, record);
                continue;
            }
            if self.take_unpacked(hash).is_none() {
                self.packer.release(record);
            }
            self.evicted += 1;
        }
    }

    /// Bytes held, replicas included; never above the budget.
    pub fn held_bytes(&self) -> u64 {
        self.entry_bytes() + self.replica_bytes
    }

    /// An upper bound of what the mappings would take if none were packed.
    pub(crate) fn unpacked_bytes_max(&self) -> u64 {
        self.unpacked_bytes + (self.len() - self.unpacked.len()) as u64 * self.mapping_bytes_max
    }

    pub fn len(&self) -> usize {
        self.order.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Mappings evicted since the last call.
    pub(crate) fn take_evicted(&mut self) -> u64 {
        self.evicted - std::mem::replace(&mut self.evicted_reported, self.evicted)
    }

    /// Mappings evicted so far.
    pub fn evicted(&self) -> u64 {
        self.evicted
    }
}

/// Replicas take at most this fraction of the budget.
const REPLICA_DIVISOR: u64 = 4;

#[cfg(test)]
mod tests;
