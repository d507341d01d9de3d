//! Reads and replaces all journals of a device while no shard runs, for a change of the shard count.
//!
//! The new journals take the place of the old ones, so the entries are first *staged* as one journal in free or old data
//! segments. Each step writes only what the superblock does not refer to, and then commits a new superblock. After a crash
//! the device therefore has the old journals, the staged one or the new ones, and any of these can be divided again.

use std::io;

use super::log::Log;
use super::pages::AreaPages;
use super::{Replay, replay};
use crate::disk::area::{Pool, join_all};
use crate::disk::format::{
    AreaKind, AreaPlace, BatchHeader, Entries, Generation, HEAD_BYTES, JOURNAL_BYTES, Layout,
    Ledger, PAGE_BYTES, Superblock,
};
use crate::io::buffer::Buffer;
use crate::io::file::File;
use crate::runtime::reactor::Reactor;

/// Generations that the journals of one revision may use. Leftovers from earlier revisions are
/// therefore always older.
const GENERATIONS_PER_REVISION: u64 = 1 << 40;
/// Segment headers that are read at once.
const READS_IN_FLIGHT_MAX: u32 = 64;

/// The journals of one device.
pub struct OfflineJournals {
    reactor: Reactor,
    file: File,
    layout: Layout,
}

impl OfflineJournals {
    /// Both copies of the device's superblock must have this layout.
    pub fn new(reactor: &Reactor, file: File, layout: Layout) -> OfflineJournals {
        OfflineJournals { reactor: reactor.clone(), file, layout }
    }

    /// The last layout that was committed.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Reads a shard's journal as [`Journal::open`](super::Journal::open) does, but writes nothing.
    pub async fn read(&self, shard: u16, owner: [u8; 16], look: &mut dyn FnMut(&[u8])) -> Replay {
        replay::read(&self.pages(&self.layout, shard), owner, look).await.replay
    }

    /// Replaces the journals with a single one in the data pool.
    ///
    /// # Errors
    /// If the device cannot be written. It must not be used before its superblock has been read again.
    ///
    /// # Panics
    /// If it is staged already.
    pub async fn stage(&mut self, owner: [u8; 16], entries: &[&[u8]]) -> io::Result<()> {
        assert!(!self.layout.is_staged(), "the only journal is not overwritten");
        let bytes: u64 = entries.iter().map(|it| Entries::bytes_of(it.len()) as u64).sum();
        // Batches are not filled completely, and the end of the ring stays unused.
        let bytes = (bytes + bytes / 2 + JOURNAL_BYTES.start).next_multiple_of(PAGE_BYTES as u64);
        let bytes = bytes.min(self.layout.pool_bytes(AreaKind::Data));
        if bytes < JOURNAL_BYTES.start {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let staged = self.layout.staged(self.oldest_range(bytes).await, bytes);
        self.write(&staged, 0, owner, entries).await?;
        self.commit(staged).await
    }

    /// Replaces the staged journal with one for each item of `journals`.
    ///
    /// # Errors
    /// As [`OfflineJournals::stage`].
    ///
    /// # Panics
    /// If it is not staged.
    pub async fn divide(&mut self, owner: [u8; 16], journals: &[Vec<&[u8]>]) -> io::Result<()> {
        assert!(self.layout.is_staged(), "the journal pool is not in use");
        let divided = self.layout.divided(journals.len() as u16);
        for (shard, entries) in (0..).zip(journals) {
            self.write(&divided, shard, owner, entries).await?;
        }
        self.commit(divided).await
    }

    fn pages(&self, layout: &Layout, shard: u16) -> AreaPages {
        let (place, extents) = layout.journal(shard);
        AreaPages::new(self.reactor.clone(), self.file.clone(), place, extents)
    }

    /// The offset of the range of the data pool whose loss costs least: a blank one, or else the oldest.
    async fn oldest_range(&self, bytes: u64) -> u64 {
        let pool = Pool::new(&self.layout, AreaKind::Data);
        let read = async |offset| {
            let page = Buffer::aligned(PAGE_BYTES, PAGE_BYTES);
            let (result, page) = self.reactor.read_at(&self.file, page, offset).await;
            result.ok().map(|_| page)
        };
        let mut generations = Vec::new();
        for first in (0..pool.count()).step_by(READS_IN_FLIGHT_MAX as usize) {
            let slots = first..pool.count().min(first + READS_IN_FLIGHT_MAX);
            let occupants = join_all(slots.map(|slot| pool.occupant(slot, &read))).await;
            generations.extend(occupants.iter().map(|it| Some(it.ok()?.header.generation)));
        }
        let slot_bytes = u64::from(self.layout.slot_bytes(AreaKind::Data));
        let ranges = (0..).zip(generations.windows(bytes.div_ceil(slot_bytes) as usize));
        let oldest = ranges.min_by_key(|(_, generations)| generations.iter().max());
        oldest.map_or(0, |(slot, _)| slot * slot_bytes)
    }

    async fn write(
        &self,
        layout: &Layout,
        shard: u16,
        owner: [u8; 16],
        entries: &[&[u8]],
    ) -> io::Result<()> {
        let pages = self.pages(layout, shard);
        let (AreaPlace { device, number: area, .. }, shape) = (pages.place, pages.shape);
        let generation = Generation(u64::from(layout.revision()) * GENERATIONS_PER_REVISION);
        let mut log = Log::empty(shape, 1, shape.ring_start(), 0);
        let mut entries = entries.iter().peekable();
        while entries.peek().is_some() {
            let mut batch = Entries::default();
            while entries.next_if(|entry| batch.push(entry, shape.batch_pages_max())).is_some() {}
            let (page, number, previous) = (log.head, log.last + 1, log.last_checksum);
            let header = BatchHeader { device, area, owner, page, number, generation, previous };
            let (bytes, checksum) = header.encode(&batch);
            let count = (bytes.len() / PAGE_BYTES) as u32;
            if !log.has_room(count) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            write_verified(&pages, page, &bytes).await?;
            log.push(count, checksum);
        }
        for sequence in 0..2 {
            let ledger = Ledger {
                device,
                area,
                owner,
                // Higher than the batches' generation, so that batches from an interrupted attempt
                // cannot continue the chain.
                generation: Generation(generation.0 + 1),
                sequence,
                first: log.first,
                first_page: log.first_page,
                durable: log.last,
                durable_checksum: log.last_checksum,
                is_void: false,
            };
            for page in shape.ledger_pages(sequence) {
                write_verified(&pages, page, &ledger.encode(page)).await?;
            }
        }
        Ok(())
    }

    /// Makes the journals durable, and then each copy of the superblock in turn.
    async fn commit(&mut self, layout: Layout) -> io::Result<()> {
        let Superblock { device, segment_bytes, .. } = layout.superblock;
        let place = AreaPlace { device, number: 0, offset: 0, length: HEAD_BYTES, segment_bytes };
        let head = AreaPages::new(self.reactor.clone(), self.file.clone(), place, place.extents());
        head.sync().await?;
        for offset in Superblock::COPIES_AT {
            write_verified(&head, (offset / PAGE_BYTES as u64) as u32, &layout.encode()).await?;
            head.sync().await?;
        }
        self.layout = layout;
        Ok(())
    }
}

async fn write_verified(pages: &AreaPages, page: u32, bytes: &[u8]) -> io::Result<()> {
    pages.write(page, bytes).await?;
    pages.verify(page, bytes).await
}
