//! Which shard writes which part of a device.
//!
//! A device is formatted with areas for each shard. When the shard count changes, the areas stay where they are and become
//! *pooled*: those of one kind count as one sequence of bytes. The journal pool is divided into equal ranges. The other two
//! are divided into *slots* of one segment each, and slot `i` is written by shard `i mod shards`.

use std::ops::Range;

use super::field::{FieldReader, FieldWriter};
use super::page::{PAGE_BYTES, seal};
use super::superblock::{CHECKSUM_PLACE, FIXED_BYTES};
use super::{Area, AreaKind, AreaPlace, SEGMENT_BYTES_MIN, Superblock, Unreadable};

/// The kind of the only entry in a pooled device's table. Earlier releases refuse a device if either copy of its superblock
/// has an unknown kind, whereas they would ignore a copy with an unknown version.
pub(super) const POOLED_KIND: u16 = 16;
const POOLING_BYTES: usize = 36;
const POOLED_AREA_BYTES: usize = 12;
/// Areas of a pooled device at most.
pub(crate) const POOLED_AREAS_MAX: usize =
    (CLEARED_PLACE - FIXED_BYTES - POOLING_BYTES) / POOLED_AREA_BYTES;
/// The offset of [`Layout::cleared_bytes`] in a copy of the superblock.
pub(super) const CLEARED_PLACE: usize = Superblock::COPY_BYTES - size_of::<u64>();
/// Slots are halved until each shard has this many.
const SLOTS_WANTED: u64 = 16;
/// A shard keeps two segments free and writes a third.
const SLOTS_MIN: u64 = 3;
/// The limits of a journal's size.
pub(crate) const JOURNAL_BYTES: Range<u64> = (256 << 10)..(1 << 42);

/// A superblock, and how its areas are assigned to shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    pub superblock: Superblock,
    /// Up to this offset, the device holds nothing that belongs only on an encrypted one. Releases that do not know
    /// this field write 0 whenever they open the device.
    pub(crate) cleared_bytes: u64,
    pooling: Option<Pooling>,
}

/// What a pooled device has in place of the superblock's table.
///
/// | bytes | field |
/// |---|---|
/// | 2 | [`POOLED_KIND`] |
/// | 2 | where the journals are: 0, 1 or 2, in the order of [`Journals`] |
/// | 2 | number of journals |
/// | 2 | number of areas |
/// | 4 | revision |
/// | 4, 4 | bytes of a data slot and of a metadata slot |
/// | 8, 8 | offset of the first journal in its pool, and bytes of each journal |
/// | 12 each | areas: kind, shard, and offset and length in segments |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Pooling {
    journals: Journals,
    shards: u16,
    /// Rises whenever the journals move.
    revision: u32,
    /// For data and for metadata. They never grow, so of two overlapping segments the smaller is the newer.
    slot_bytes: [u32; 2],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Journals {
    /// Still in the areas that the device was formatted with.
    InAreas,
    /// Merged into one in the data pool, while the journal pool is rewritten.
    Staged { offset: u64, bytes: u64 },
    /// Stored consecutively in the journal pool.
    Divided { bytes: u64 },
}

impl From<Superblock> for Layout {
    /// The layout in which each shard writes the areas that the table names for it.
    fn from(superblock: Superblock) -> Layout {
        Layout { superblock, cleared_bytes: 0, pooling: None }
    }
}

impl Layout {
    /// The `cleared_bytes` of a device that is cleared, however it grows.
    pub(crate) const ALL_CLEARED: u64 = u64::MAX;

    /// Whether the device holds nothing that belongs only on an encrypted one.
    pub fn is_cleared(&self) -> bool {
        self.cleared_bytes == Layout::ALL_CLEARED
    }

    /// Whether the areas are pooled.
    pub fn is_pooled(&self) -> bool {
        self.pooling.is_some()
    }

    /// Whether a change of the shard count has begun to overwrite the journal pool.
    pub fn is_staged(&self) -> bool {
        matches!(self.pooling().journals, Journals::Staged { .. })
    }

    /// The number of shards that the journals were written for.
    pub fn shards(&self) -> u16 {
        self.pooling().shards
    }

    /// Whether `shards` shards can use the journals as they are.
    pub fn serves(&self, shards: u16) -> bool {
        let divided = Journals::Divided { bytes: self.journal_bytes(shards) };
        self.shards() == shards && self.pooling.is_none_or(|it| it.journals == divided)
    }

    /// Whether the pools are large enough for `shards` shards.
    pub fn fits(&self, shards: u16) -> bool {
        let divided = self.divided(shards);
        let slots = |kind| self.pool_bytes(kind) / u64::from(divided.slot_bytes(kind));
        slots(AreaKind::Data).min(slots(AreaKind::Metadata)) >= SLOTS_MIN * u64::from(shards)
            && self.journal_bytes(shards) >= JOURNAL_BYTES.start
    }

    /// The size of all areas of a kind.
    pub fn pool_bytes(&self, kind: AreaKind) -> u64 {
        self.places(kind).map(|place| place.length).sum()
    }

    /// The size of the segments that are written to areas of a kind.
    pub fn slot_bytes(&self, kind: AreaKind) -> u32 {
        match kind {
            AreaKind::Data => self.pooling().slot_bytes[0],
            AreaKind::Metadata => self.pooling().slot_bytes[1],
            AreaKind::Mappings => self.superblock.segment_bytes,
        }
    }

    /// The size of each journal if the pool is divided among `shards` shards.
    pub fn journal_bytes(&self, shards: u16) -> u64 {
        let pages = self.pool_bytes(AreaKind::Mappings) / u64::from(shards) / PAGE_BYTES as u64;
        (pages * PAGE_BYTES as u64).min(JOURNAL_BYTES.end)
    }

    /// A shard's journal, and the ranges of the device that it consists of.
    ///
    /// # Panics
    /// If there is no such shard.
    pub fn journal(&self, shard: u16) -> (AreaPlace, Vec<Range<u64>>) {
        assert!(shard < self.shards(), "shard {shard} has a journal");
        let (kind, mut skip, length) = match self.pooling().journals {
            Journals::InAreas => {
                let place = self.superblock.place(AreaKind::Mappings, shard);
                let place = place.expect("a device is formatted with a journal for each shard");
                return (place, place.extents());
            }
            Journals::Staged { offset, bytes } => (AreaKind::Data, offset, bytes),
            Journals::Divided { bytes } => (AreaKind::Mappings, u64::from(shard) * bytes, bytes),
        };
        let (mut extents, mut missing) = (Vec::new(), length);
        for area in self.places(kind) {
            let bytes = area.length.saturating_sub(skip).min(missing);
            if bytes > 0 {
                extents.push(area.offset + skip..area.offset + skip + bytes);
            }
            skip = skip.saturating_sub(area.length);
            missing -= bytes;
        }
        assert_eq!(missing, 0, "a journal lies within its pool");
        let Superblock { device, segment_bytes, .. } = self.superblock;
        let offset = extents[0].start;
        (AreaPlace { device, number: shard, offset, length, segment_bytes }, extents)
    }

    pub(crate) fn revision(&self) -> u32 {
        self.pooling().revision
    }

    pub(crate) fn places(&self, kind: AreaKind) -> impl Iterator<Item = AreaPlace> {
        let areas = (0..).zip(&self.superblock.areas).filter(move |(_, area)| area.kind == kind);
        areas.filter_map(|(number, _)| self.superblock.place_of(number))
    }

    /// The same layout, pooled, so that areas can be added that belong to no shard.
    pub(crate) fn pooled(&self) -> Layout {
        Layout { pooling: Some(self.pooling()), ..self.clone() }
    }

    /// The next revision, with a single journal in the data pool.
    pub(crate) fn staged(&self, offset: u64, bytes: u64) -> Layout {
        self.revised(Pooling {
            journals: Journals::Staged { offset, bytes },
            shards: 1,
            ..self.pooling()
        })
    }

    /// The next revision, divided among `shards` shards.
    pub(crate) fn divided(&self, shards: u16) -> Layout {
        // The smallest slot holds the longest record.
        let blocks_bytes = (4 * u64::from(self.superblock.block_bytes)).next_power_of_two();
        let bytes_min = blocks_bytes.clamp(4 * PAGE_BYTES as u64, SEGMENT_BYTES_MIN.into());
        let slot_bytes = [AreaKind::Data, AreaKind::Metadata].map(|kind| {
            let wanted = self.pool_bytes(kind) / u64::from(shards) / SLOTS_WANTED;
            let wanted = 1_u64 << wanted.max(bytes_min).ilog2();
            wanted.min(self.slot_bytes(kind).into()) as u32
        });
        let journals = Journals::Divided { bytes: self.journal_bytes(shards) };
        self.revised(Pooling { journals, shards, slot_bytes, ..self.pooling() })
    }

    fn revised(&self, mut pooling: Pooling) -> Layout {
        pooling.revision += 1;
        Layout { pooling: Some(pooling), ..self.clone() }
    }

    fn pooling(&self) -> Pooling {
        self.pooling.unwrap_or_else(|| Pooling {
            journals: Journals::InAreas,
            shards: self
                .superblock
                .areas
                .iter()
                .map(|it| it.shard.saturating_add(1))
                .max()
                .unwrap_or(0),
            revision: 0,
            slot_bytes: [self.superblock.segment_bytes; 2],
        })
    }

    /// One copy of the superblock.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = match self.pooling {
            Some(pooling) => self.encode_pooled(pooling),
            None => self.superblock.encode(),
        };
        FieldWriter::new(&mut bytes[CLEARED_PLACE..]).u64(self.cleared_bytes);
        seal(&mut bytes, CHECKSUM_PLACE);
        bytes
    }

    /// Leaves the checksum to the caller.
    fn encode_pooled(&self, pooling: Pooling) -> Vec<u8> {
        let areas = &self.superblock.areas;
        let mut bytes = Superblock { areas: areas[..1].to_vec(), ..self.superblock }.encode();
        let (state, offset, journal_bytes) = match pooling.journals {
            Journals::InAreas => (0, 0, 0),
            Journals::Staged { offset, bytes } => (1, offset, bytes),
            Journals::Divided { bytes } => (2, 0, bytes),
        };
        let mut fields = FieldWriter::new(&mut bytes[FIXED_BYTES..]);
        fields.u16(POOLED_KIND).u16(state).u16(pooling.shards).u16(areas.len() as u16);
        fields.u32(pooling.revision).u32(pooling.slot_bytes[0]).u32(pooling.slot_bytes[1]);
        fields.u64(offset).u64(journal_bytes);
        let segments = |bytes: u64| {
            let segments = bytes / u64::from(self.superblock.segment_bytes);
            u32::try_from(segments).expect("a device is smaller than 4 PiB")
        };
        for area in areas {
            fields.u16(area.kind.code()).u16(area.shard);
            fields.u32(segments(area.offset)).u32(segments(area.length));
        }
        bytes
    }

    /// Reads one copy of the superblock. Unlike [`Superblock::decode`], it accepts the small segments of simulated devices.
    ///
    /// # Errors
    /// As [`Superblock::decode`].
    pub fn decode(bytes: &[u8]) -> Result<Layout, Unreadable> {
        let mut layout = Superblock::decode_fields(bytes)?;
        layout.cleared_bytes = FieldReader::new(&bytes[CLEARED_PLACE..]).u64();
        if !layout.superblock.is_possible() || (layout.is_pooled() && !layout.is_possible()) {
            return Err(Unreadable::Impossible);
        }
        Ok(layout)
    }

    /// As [`Superblock::of_copies`]. The first copy is always written first, so it is never the older one.
    ///
    /// # Errors
    /// As [`Superblock::decode`].
    pub fn of_copies(first: &[u8], second: &[u8]) -> Result<Layout, Unreadable> {
        Superblock::of_copies(first, second)?;
        Layout::decode(if Superblock::decode(first).is_ok() { first } else { second })
    }

    /// Reads what follows [`POOLED_KIND`] into a superblock that has no areas yet.
    pub(super) fn decode_pooled(
        mut superblock: Superblock,
        fields: &mut FieldReader<'_>,
    ) -> Result<Layout, Unreadable> {
        let (state, shards, count) = (fields.u16(), fields.u16(), usize::from(fields.u16()));
        let (revision, slot_bytes) = (fields.u32(), [fields.u32(), fields.u32()]);
        let journals = match (state, fields.u64(), fields.u64()) {
            (0, ..) => Journals::InAreas,
            (1, offset, bytes) => Journals::Staged { offset, bytes },
            (2, _, bytes) => Journals::Divided { bytes },
            _ => return Err(Unreadable::UnknownArea(POOLED_KIND)),
        };
        if count > POOLED_AREAS_MAX {
            return Err(Unreadable::Impossible);
        }
        for _ in 0..count {
            let (kind, shard) = (AreaKind::of_code(fields.u16())?, fields.u16());
            let [offset, length] = [fields.u32(), fields.u32()]
                .map(|segments| u64::from(segments) * u64::from(superblock.segment_bytes));
            superblock.areas.push(Area { kind, shard, offset, length });
        }
        let pooling = Some(Pooling { journals, shards, revision, slot_bytes });
        Ok(Layout { pooling, ..Layout::from(superblock) })
    }

    /// Whether the slots and journals lie within their pools.
    pub(crate) fn is_possible(&self) -> bool {
        let Pooling { journals, shards, slot_bytes, revision } = self.pooling();
        let is_within = |kind, offset: u64, bytes: u64| {
            (JOURNAL_BYTES.start..=JOURNAL_BYTES.end).contains(&bytes)
                && (offset | bytes).is_multiple_of(PAGE_BYTES as u64)
                && offset.saturating_add(bytes * u64::from(shards)) <= self.pool_bytes(kind)
        };
        let has_journals = match journals {
            Journals::InAreas => {
                (0..shards).all(|shard| self.superblock.place(AreaKind::Mappings, shard).is_some())
            }
            Journals::Staged { offset, bytes } => is_within(AreaKind::Data, offset, bytes),
            Journals::Divided { bytes } => is_within(AreaKind::Mappings, 0, bytes),
        };
        let sizes = 4 * PAGE_BYTES as u32..=self.superblock.segment_bytes;
        let is_slot = |bytes: &u32| bytes.is_power_of_two() && sizes.contains(bytes);
        // The revision becomes the upper bits of the journals' generations.
        shards > 0 && revision < 1 << 22 && has_journals && slot_bytes.iter().all(is_slot)
    }
}

impl AreaPlace {
    /// The area as a list of one range of its device.
    pub fn extents(&self) -> Vec<Range<u64>> {
        std::iter::once(self.offset..self.offset + self.length).collect()
    }
}
