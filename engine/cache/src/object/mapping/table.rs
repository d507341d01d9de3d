//! The mappings of one home shard, under a budget in bytes. Evicts by second chance: an entry that
//! was read since the hand last passed is spared once. Losing one costs a question to the origin.
//! Whatever drops an entry or hands it out for a change revokes its replicas on other shards.

use std::collections::VecDeque;
use std::sync::Arc;

use nilas_base::{HashMap, Monotonic};
use nilas_origin::IdentityId;

use super::{Activity, Mapping, Readers};
use crate::object::identity::{NameRef, ObjectName};
use crate::object::revocation::{Revoker, Stamp};

/// How long a mapping may be believed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// For as long as no write to the key is seen.
    Immutable,
    /// Until then; after it the origin is asked.
    Until(Monotonic),
    /// Not at all: it was learnt while a write of unknown outcome could still happen.
    Never,
}

/// Why a mapping is taken to be the version that a watched table lists, if one does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Basis {
    /// It was requested from the origin while no table listed the file.
    Assumed,
    /// It comes from the journal and has not been compared with the index yet.
    Recovered,
    /// It was requested after a table listed the file, or was recovered and agrees with the index.
    Confirmed,
}

/// A mapping, and what its home knows about it.
#[derive(Debug)]
pub struct Entry {
    /// The mapping.
    pub mapping: Arc<Mapping>,
    /// How long to believe it.
    pub freshness: Freshness,
    /// Whether it must still be compared with the catalog.
    pub basis: Basis,
    /// The bucket's generation when it was learnt; another one now, and it is void.
    pub bucket_generation: u64,
    /// To whom the origin has shown it; told only where not everybody is the same to the origin.
    readers: Readers,
    read_since: bool,
    /// When it was read, if it is mutable.
    pub(crate) activity: Activity,
    /// Whether it has replaced an entry of the same version, as after a revalidation.
    pub(crate) was_unchanged: bool,
    /// The checkpoint of the journal since which it is there; none where it is not.
    pub journaled: Option<CheckpointNumber>,
    /// Whether it came back from the journal on the word of a catalog, which may have taken that back since.
    pub is_hearsay: bool,
    /// Whether the origin has shown this version only to vended keys, paying requesters or other nodes' identities, so that it says nothing of
    /// the node's other clients.
    pub is_vended_only: bool,
    /// The shard's confirmation number when it was learnt. Zero if it comes from the journal, which a member of a
    /// cluster never has as its number.
    pub confirmation: u32,
    /// If it comes from a peer, when it must be revalidated whatever its freshness.
    pub lease_until: Monotonic,
    /// Present once it has been replicated.
    revoker: Option<Revoker>,
}

/// The lease of a mapping that comes from the origin.
const NO_LEASE: Monotonic = Monotonic(u64::MAX);

/// Counts the checkpoints of a journal, from the node's start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckpointNumber(pub u32);

/// Who walks past all entries. Each at its own pace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Walk {
    /// A checkpoint of the journal.
    Checkpoint,
    /// A look for what no table lists any more.
    Unlisted,
}

const WALKS: usize = 2;

impl Entry {
    /// A fresh entry, shown to nobody yet.
    pub fn new(mapping: Arc<Mapping>, freshness: Freshness, bucket_generation: u64) -> Entry {
        let readers = Readers::default();
        Entry {
            mapping,
            freshness,
            basis: Basis::Assumed,
            bucket_generation,
            readers,
            read_since: false,
            activity: Activity::starting(Monotonic(0)),
            was_unchanged: false,
            journaled: None,
            is_hearsay: false,
            is_vended_only: false,
            confirmation: 0,
            lease_until: NO_LEASE,
            revoker: None,
        }
    }

    /// Whether it comes from a peer.
    pub fn is_leased(&self) -> bool {
        self.lease_until != NO_LEASE
    }

    /// Until when an identity is believed to be allowed it; `None` of one that it was not shown to.
    pub fn allows_until(&self, identity: IdentityId) -> Option<Monotonic> {
        self.readers.until(identity)
    }

    /// Whether it says the same of the same time as another.
    fn is_as_good_as(&self, other: &Entry) -> bool {
        self.bucket_generation == other.bucket_generation
            && self.freshness == other.freshness
            && self.mapping == other.mapping
    }

    fn weight_bytes(&self) -> u64 {
        let revoker_bytes = self.revoker.as_ref().map_or(0, |_| Revoker::BYTES);
        self.mapping.weight_bytes() + self.readers.weight_bytes() + revoker_bytes
    }

    /// Revokes its replicas, since it is about to be changed.
    fn for_change(&mut self) -> &mut Entry {
        self.revoker.iter().for_each(Revoker::revoke);
        self
    }
}

/// Mappings by name.
#[derive(Debug)]
pub struct MappingTable {
    entries: HashMap<Arc<ObjectName>, Entry>,
    hand: VecDeque<Arc<ObjectName>>,
    /// How far walks have come that are under way.
    walks: [Option<usize>; WALKS],
    held_bytes: u64,
    budget_bytes: u64,
    /// Of the budget, what somebody else has for a while.
    lent_bytes: u64,
    /// Of the budget, what this shard's replicas take.
    replica_bytes: u64,
    evicted: u64,
}

impl MappingTable {
    /// An empty table that never holds more than `budget_bytes`.
    pub fn new(budget_bytes: u64) -> MappingTable {
        MappingTable {
            entries: HashMap::default(),
            hand: VecDeque::new(),
            walks: [None; WALKS],
            held_bytes: 0,
            budget_bytes,
            lent_bytes: 0,
            replica_bytes: 0,
            evicted: 0,
        }
    }

    /// The entry of a name.
    pub fn get(&mut self, name: NameRef<'_>) -> Option<&mut Entry> {
        self.look_up(name).map(Entry::for_change)
    }

    /// The same without revoking replicas, for a caller whose changes can only extend the entry's use.
    pub(crate) fn look_up(&mut self, name: NameRef<'_>) -> Option<&mut Entry> {
        let entry = self.entries.get_mut(&name)?;
        entry.read_since = true;
        Some(entry)
    }

    /// The same, by one that is no reader.
    pub fn peek(&mut self, name: NameRef<'_>) -> Option<&mut Entry> {
        self.entries.get_mut(&name).map(Entry::for_change)
    }

    /// The entry of a name, without counting a read.
    pub(crate) fn entry(&self, name: NameRef<'_>) -> Option<&Entry> {
        self.entries.get(&name)
    }

    /// A stamp that is current until the entry is changed or dropped.
    pub(crate) fn stamp(&mut self, name: NameRef<'_>) -> Option<Stamp> {
        let revoker = &mut self.entries.get_mut(&name)?.revoker;
        self.held_bytes += if revoker.is_none() { Revoker::BYTES } else { 0 };
        let stamp = revoker.get_or_insert_default().stamp();
        self.evict_to_budget();
        Some(stamp)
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

    /// What the entries may take.
    fn entry_bytes_max(&self) -> u64 {
        (self.budget_bytes - self.lent_bytes).saturating_sub(self.replica_bytes)
    }

    /// Lends so much of the budget to one who needs memory for a while; with nothing, all is back.
    pub fn lend(&mut self, bytes: u64) {
        self.lent_bytes = bytes.min(self.budget_bytes);
        self.evict_to_budget();
    }

    /// Bytes of mappings that could be installed without evicting others.
    pub fn room_bytes(&self) -> u64 {
        self.entry_bytes_max().saturating_sub(self.held_bytes)
    }

    /// Whether a mapping could be installed that would evict no other.
    pub fn has_room(&self, mapping: &Mapping) -> bool {
        mapping.weight_bytes() <= self.room_bytes()
    }

    /// Begins a walk past all entries.
    pub fn begin_walk(&mut self, walk: Walk) {
        self.walks[walk as usize] = Some(0);
    }

    /// Walks on past so many places at most, as long as `visit` says so; whether the end was reached.
    /// An entry that was there when the walk began and still is, is visited once at least.
    pub fn walk(
        &mut self,
        walk: Walk,
        places: usize,
        mut visit: impl FnMut(&mut Entry) -> bool,
    ) -> bool {
        let reached = &mut self.walks[walk as usize];
        let Some(start) = *reached else { return true };
        for place in start..start + places {
            *reached = Some(place);
            let Some(name) = self.hand.get(place) else {
                *reached = None;
                return true;
            };
            if self.entries.get_mut(name).is_some_and(|entry| !visit(entry.for_change())) {
                return false;
            }
        }
        *reached = Some(start + places);
        false
    }

    /// Replaces the mapping of a name, whole. Who was shown this version is still allowed it.
    pub fn install(&mut self, mut entry: Entry) {
        let name = Arc::clone(&entry.mapping.name);
        match self.entries.remove(&name) {
            Some(old) => {
                self.held_bytes -= old.weight_bytes();
                if old.is_as_good_as(&entry) {
                    entry.journaled = old.journaled;
                }
                if old.mapping.version == entry.mapping.version {
                    entry.was_unchanged = true;
                    entry.readers = old.readers;
                    entry.is_vended_only &= old.is_vended_only;
                }
            }
            None => self.hand.push_back(Arc::clone(&name)),
        }
        self.held_bytes += entry.weight_bytes();
        self.entries.insert(name, entry);
        self.evict_to_budget();
    }

    /// Replaces a mapping by one that says the same of the same version, but for which bytes are in which store: all
    /// that its home knows about it stays. Gives the entry, which the journal does not have as it is now; `None`
    /// where another mapping is known by now.
    pub fn replace(&mut self, mapping: &Arc<Mapping>, by: Arc<Mapping>) -> Option<&mut Entry> {
        let entry = self.peek(mapping.name.as_ref().as_ref())?;
        if !Arc::ptr_eq(&entry.mapping, mapping) {
            return None;
        }
        assert!(
            by.version == mapping.version && by.weight_bytes() == mapping.weight_bytes(),
            "the same fact about the same object"
        );
        (entry.mapping, entry.journaled) = (by, None);
        Some(entry)
    }

    /// Notes that the origin has shown a version to an identity.
    pub fn allow(&mut self, mapping: &Mapping, identity: IdentityId, until: Monotonic) {
        let name = mapping.name.as_ref().as_ref();
        if let Some(entry) = self.entries.get_mut(&name)
            && entry.mapping.version == mapping.version
        {
            let before = entry.readers.weight_bytes();
            entry.for_change().readers.allow(identity, until);
            self.held_bytes = self.held_bytes - before + entry.readers.weight_bytes();
            self.evict_to_budget();
        }
    }

    /// Notes that the origin has refused an object to an identity; says whether somebody else is
    /// still allowed it. The refusal of an isolated identity, such as a revoked vended key or a wrong expected
    /// owner, says nothing of others.
    pub fn refuse(&mut self, name: NameRef<'_>, identity: IdentityId) -> bool {
        let Some(entry) = self.peek(name) else { return false };
        entry.readers.refuse(identity);
        !entry.readers.is_empty() || identity.is_isolated()
    }

    /// Forgets a name; says whether it was known.
    pub fn forget(&mut self, name: NameRef<'_>) -> bool {
        let Some(entry) = self.entries.remove(&name) else { return false };
        self.held_bytes -= entry.weight_bytes();
        if self.hand.len() > 2 * self.entries.len() + HAND_SLACK {
            let entries = &self.entries;
            let mut seen = nilas_base::HashSet::default();
            let (mut place, mut swept) = (0, [0; WALKS]);
            self.hand.retain(|name| {
                let is_kept = entries.contains_key(name) && seen.insert(Arc::clone(name));
                for (swept, walk) in swept.iter_mut().zip(&self.walks) {
                    *swept += usize::from(!is_kept && walk.is_some_and(|walk| place < walk));
                }
                place += 1;
                is_kept
            });
            for (walk, swept) in self.walks.iter_mut().zip(swept) {
                *walk = walk.map(|walk| walk - swept);
            }
        }
        true
    }

    fn evict_to_budget(&mut self) {
        // Reads of replicas leave no mark here, so those entries are spared for two rounds of the hand.
        let mut reprieves = 2 * self.hand.len();
        while self.held_bytes > self.entry_bytes_max() {
            reprieves = reprieves.saturating_sub(1);
            let Some(name) = self.hand.pop_front() else { return };
            self.walks = self.walks.map(|walk| walk.map(|walk| walk.saturating_sub(1)));
            let Some(entry) = self.entries.get_mut(&name) else { continue };
            let is_replicated =
                reprieves > 0 && entry.revoker.as_ref().is_some_and(Revoker::has_stamps);
            if (std::mem::take(&mut entry.read_since) || is_replicated) && self.entries.len() > 1 {
                self.hand.push_back(name);
                continue;
            }
            if let Some(entry) = self.entries.remove(&name) {
                self.held_bytes -= entry.weight_bytes();
                self.evicted += 1;
            }
        }
    }

    /// Bytes held, replicas included; never above the budget.
    pub fn held_bytes(&self) -> u64 {
        self.held_bytes + self.replica_bytes
    }

    /// Mappings held.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether it holds none.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Mappings evicted so far.
    pub fn evicted(&self) -> u64 {
        self.evicted
    }
}

/// Replicas take at most one part in so many of the budget.
const REPLICA_DIVISOR: u64 = 4;

/// Names of forgotten entries that may wait in the hand before it is swept.
const HAND_SLACK: usize = 1024;

#[cfg(test)]
mod tests;
