//! Packs an entry into one small allocation, its *record*. The files of a table differ in little but their names and
//! ETags, so the first mapping of each such group is kept as a base, and records hold the differences (`delta`).
//!
//! A record is the group's ID in four bytes, the entry's state, and the mapping.

use std::hash::BuildHasher;
use std::sync::Arc;

use nilas_base::{HashMap, Monotonic};
use nilas_origin::IdentityId;

use super::delta::{Reader, Writer};
use super::{
    ALLOCATION_BYTES, Basis, CheckpointNumber, Entry, Freshness, Mapping, ORDER_BYTES, version_tag,
};
use crate::object::identity::{Digest16, Geometry};

/// A folder gets its own base only while there are this many records per base. Other folders share their bucket's base,
/// since a base for each of many small folders would cost more than it saves.
const RECORDS_PER_BASE_MIN: usize = 64;

/// A packed entry. It must go back to [`Packer::release`].
#[derive(Debug, Default)]
pub(super) struct Record(Box<[u8]>);

impl Record {
    /// Whether it is the default value, which holds no entry.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns and clears the entry's `read_since`, which is the first flag.
    pub(super) fn take_read_since(&mut self) -> bool {
        let flags = &mut self.0[size_of::<GroupId>()];
        std::mem::replace(flags, *flags & !1) & 1 == 1
    }

    fn open(&self) -> (GroupId, Reader<'_>) {
        let mut reader = Reader(&self.0);
        (reader.bytes(), reader)
    }

    fn weight_bytes(&self) -> u64 {
        (self.0.len() + ALLOCATION_BYTES + ORDER_BYTES) as u64
    }
}

/// A hash of what a group's mappings have in common. A collision only makes records longer.
type GroupId = [u8; 4];

#[derive(Debug)]
struct Group {
    base: Arc<Mapping>,
    records: usize,
}

/// The bases of one table's records.
#[derive(Debug, Default)]
pub(super) struct Packer {
    groups: HashMap<GroupId, Group>,
    records: usize,
    held_bytes: u64,
    buffer: Vec<u8>,
    /// Once it is set, a version of all zeros stands for one that is computed when its record is unpacked.
    pub(super) geometry: Option<Geometry>,
}

impl Packer {
    /// The memory of all records and bases.
    pub(super) fn held_bytes(&self) -> u64 {
        self.held_bytes
    }

    pub(super) fn pack(&mut self, entry: &Entry) -> Record {
        let id = self.choose_group(&entry.mapping);
        let group = self.groups.entry(id).or_insert_with(|| {
            self.held_bytes += entry.mapping.weight_bytes();
            Group { base: Arc::clone(&entry.mapping), records: 0 }
        });
        self.buffer.clear();
        let mut writer = Writer(&mut self.buffer);
        writer.bytes(&id);
        write_state(&mut writer, entry);
        writer.mapping(&entry.mapping, &group.base);
        let record = Record(self.buffer[..].into());
        group.records += 1;
        self.records += 1;
        self.held_bytes += record.weight_bytes();
        record
    }

    pub(super) fn unpack(&self, record: &Record) -> Entry {
        self.unpack_versioned(record).0
    }

    /// Also returns whether the record lacks the version.
    fn unpack_versioned(&self, record: &Record) -> (Entry, bool) {
        let (id, mut reader) = record.open();
        let mut entry = read_entry(&mut reader, &self.groups[&id].base);
        let Some(geometry) = self.geometry.filter(|_| entry.mapping.version == Digest16::default())
        else {
            return (entry, false);
        };
        let mapping = Arc::get_mut(&mut entry.mapping).expect("it was just made");
        let tag = version_tag(&mapping.etag, mapping.last_modified.as_deref());
        mapping.version =
            geometry.version(mapping.name.as_ref().as_ref(), &tag, mapping.length, mapping.era);
        (entry, true)
    }

    /// Lets `visit` see and change a record's entry.
    pub(super) fn update<T>(
        &mut self,
        record: &mut Record,
        visit: impl FnOnce(&mut Entry) -> T,
    ) -> T {
        let (mut entry, lacks_version) = self.unpack_versioned(record);
        let mapping = Arc::clone(&entry.mapping);
        let result = visit(&mut entry);
        self.buffer.clear();
        write_state(&mut Writer(&mut self.buffer), &entry);
        let (_, Reader(stored)) = record.open();
        if lacks_version
            || !stored.starts_with(&self.buffer)
            || !Arc::ptr_eq(&mapping, &entry.mapping)
        {
            let old = std::mem::replace(record, self.pack(&entry));
            self.release(old);
        }
        result
    }

    pub(super) fn release(&mut self, record: Record) {
        let (id, _) = record.open();
        let group = self.groups.get_mut(&id).expect("a base outlives its records");
        group.records -= 1;
        self.records -= 1;
        self.held_bytes -= record.weight_bytes();
        if group.records == 0 {
            self.held_bytes -= group.base.weight_bytes();
            self.groups.remove(&id);
            self.groups.shrink_to(2 * self.groups.len());
        }
    }

    fn choose_group(&self, mapping: &Mapping) -> GroupId {
        let key = &*mapping.name.key;
        // Header lines are compared by their number.
        let lines = memchr::memchr_iter(b'\n', &mapping.headers).count();
        let id = |folder: &str| {
            let common = (&mapping.name.bucket, folder, lines, mapping.is_complete());
            (self.groups.hasher().hash_one(common) as u32).to_le_bytes()
        };
        // All partitions of a table form one group.
        let of_folder = id(&key[..key.rfind("/data/").or_else(|| key.rfind('/')).unwrap_or(0)]);
        let has_room = (self.groups.len() + 1) * RECORDS_PER_BASE_MIN <= self.records;
        if has_room || self.groups.contains_key(&of_folder) { of_folder } else { id("") }
    }
}

fn write_state(writer: &mut Writer<'_>, entry: &Entry) {
    writer.flags([
        entry.read_since,
        entry.was_unchanged,
        entry.is_hearsay,
        entry.is_foreign,
        entry.basis == Basis::Recovered,
        entry.basis == Basis::Confirmed,
        entry.freshness == Freshness::Immutable,
        entry.freshness == Freshness::Never,
    ]);
    if let Freshness::Until(until) = entry.freshness {
        writer.number(until.0);
    }
    writer.number(entry.confirm_by.0);
    writer.number(entry.bucket_generation);
    writer.number(entry.journaled.map_or(0, |it| u64::from(it.0) + 1));
    writer.number(entry.confirmation.into());
    // Most have no lease, which is the largest value.
    writer.number(entry.lease_until.0.wrapping_add(1));
    writer.number(entry.read_ahead_until.0);
    writer.number(entry.readers.iter().len() as u64);
    for (identity, until) in entry.readers.iter() {
        writer.bytes(&identity.to_bytes());
        writer.number(until.0);
    }
}

fn read_entry(reader: &mut Reader<'_>, base: &Mapping) -> Entry {
    let [read_since, was_unchanged, is_hearsay, is_foreign, kinds @ ..] = reader.flags::<8>();
    let basis = match kinds {
        [true, ..] => Basis::Recovered,
        [_, true, ..] => Basis::Confirmed,
        _ => Basis::Assumed,
    };
    let freshness = match kinds {
        [.., true, _] => Freshness::Immutable,
        [.., true] => Freshness::Never,
        _ => Freshness::Until(Monotonic(reader.number())),
    };
    // The fields are evaluated in the order of `write_state`.
    Entry {
        confirm_by: Monotonic(reader.number()),
        bucket_generation: reader.number(),
        journaled: reader.number().checked_sub(1).map(|it| CheckpointNumber(it as u32)),
        confirmation: reader.number() as u32,
        lease_until: Monotonic(reader.number().wrapping_sub(1)),
        read_ahead_until: Monotonic(reader.number()),
        readers: (0..reader.number())
            .map(|_| (IdentityId::from_bytes(reader.bytes()), Monotonic(reader.number())))
            .collect(),
        mapping: Arc::new(reader.mapping(base)),
        freshness,
        basis,
        read_since,
        is_in_use: false,
        was_unchanged,
        is_hearsay,
        is_foreign,
        revoker: None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::object::identity::{HomeHash, NameRef};
    use crate::object::mapping::StoreClass;
    use crate::object::purge_log::Era;

    /// Few letters, so that texts overlap, also within a character of two bytes.
    const TEXT: &str = "[09afAéè/\"\r\n]{0,9}";

    fn entry() -> impl Strategy<Value = Entry> {
        let number = prop_oneof![0..300_u64, any::<u64>(), Just(u64::MAX)];
        let parts = (
            proptest::array::uniform5(TEXT),
            proptest::array::uniform12(number),
            any::<[bool; 8]>(),
            proptest::collection::vec(0..6_usize, 0..12),
        );
        parts.prop_map(|([bucket, key, etag, time, other], numbers, flags, pieces)| {
            let (etag_line, time_line) = (format!("e: {etag}\r\n"), format!("t: {time}\r\n"));
            let words = [&*etag_line, &*time_line, &*etag, &*other, "a: b\r\n", "\r\n"];
            let lines: Vec<u8> = pieces.iter().flat_map(|it| words[*it].bytes()).collect();
            let mapping = Mapping {
                name: NameRef { bucket: &bucket, key: &key }.to_name(),
                home_hash: HomeHash(numbers[0]),
                version: (u128::from(numbers[1]) << 50).to_le_bytes(),
                etag: etag.into(),
                length: numbers[2],
                last_modified: flags[0].then(|| time.into()),
                checksums: flags[1].then(|| lines[lines.len() / 2..].into()),
                headers: lines.into(),
                era: Era(numbers[3]),
                class: if flags[2] { StoreClass::Data } else { StoreClass::Metadata },
                tail_start: numbers[4],
            };
            let times = numbers.map(Monotonic);
            let freshness = [Freshness::Immutable, Freshness::Never, Freshness::Until(times[5])];
            let mut entry = Entry {
                basis: [Basis::Assumed, Basis::Recovered, Basis::Confirmed][key.len() % 3],
                confirm_by: times[6],
                journaled: flags[3].then_some(CheckpointNumber(numbers[8] as u32)),
                confirmation: numbers[9] as u32,
                lease_until: times[10],
                read_ahead_until: times[11],
                read_since: flags[4],
                was_unchanged: flags[5],
                is_hearsay: flags[6],
                is_foreign: flags[7],
                ..Entry::new(Arc::new(mapping), freshness[other.len() % 3], numbers[1])
            };
            for at in pieces {
                entry.readers.allow(IdentityId::vended(numbers[at]), times[at + 1], times[7], 4);
            }
            entry
        })
    }

    proptest! {
        #[test]
        fn any_entry_comes_back_exactly_with_any_base(entry in entry(), base in entry()) {
            let mut bytes = Vec::new();
            write_state(&mut Writer(&mut bytes), &entry);
            Writer(&mut bytes).mapping(&entry.mapping, &base.mapping);
            let mut reader = Reader(&bytes);
            let read = read_entry(&mut reader, &base.mapping);
            prop_assert_eq!(format!("{read:?}"), format!("{entry:?}"));
            prop_assert!(reader.0.is_empty());
        }
    }
}
