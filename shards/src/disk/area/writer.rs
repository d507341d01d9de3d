//! Appends records. They are gathered in a buffer, which is written when it is full or after a
//! short delay.
//!
//! An append never waits: without a free buffer or segment, it is rejected. A record enters the
//! index only after its write completes. Nothing is synced, because every read is verified. After a
//! failed write the area pauses, but is never abandoned, because faults are often transient.

use std::rc::Rc;
use std::time::Duration;

use nilas_base::{ByteRange, Monotonic, doubled};

use super::{Area, AreaStore, IoClass, Pin};
use crate::disk::format::{
    IDENTITY_BYTES_MAX, PAGE_BYTES, PageSeed, Place, RecordHeader, Run, SegmentHeader, Summary,
    SummaryEntry, header_pages, pages_of,
};
use crate::io::buffer::Buffer;
use crate::io::gather::GatherList;
use crate::policy::share::{ShareBytes, ShareId};
use crate::store::{BlockId, Lease};

/// Limit on a record's data, so that the record and its header fit into one write.
pub const RECORD_DATA_BYTES_MAX: u32 = 448 << 10;
/// The largest write that devices and the kernel handle as one operation.
const BUFFER_BYTES: usize = 512 << 10;
/// How long a record waits for others to share its write.
const GATHER_TIME: Duration = Duration::from_millis(50);
/// Writes pause for this long after a failure. The pause doubles with each further failure.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The result of offering bytes to an area.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offered {
    /// The bytes will be written soon.
    Taken,
    /// The bytes are already stored.
    Held,
    /// No buffer or segment is free. Retry after [`AreaStore::room`].
    Busy,
    /// The bytes will not be stored, because memory or space is exhausted or the device is failing.
    Refused,
}

/// The state of buffered and in-flight writes.
#[derive(Default)]
pub(super) struct Writer {
    batch: Option<WriteBatch>,
    pool: Vec<Buffer>,
    /// Allocated buffers: the one being filled, those being written, and those in `pool`.
    buffers: usize,
    buffers_max: usize,
    /// The segment of each write in flight.
    writing: Vec<u32>,
    /// Records that were gathered, and are not in the index yet.
    unindexed: u64,
    /// The device space of those records, by share.
    unindexed_bytes: ShareBytes,
    /// Number of write batches started.
    begun: u64,
    paused_until: Option<Monotonic>,
    /// Pauses since the last write that succeeded.
    pauses: u32,
}

/// Consecutive records that will be written in one operation.
struct WriteBatch {
    number: u64,
    bytes: GatherList,
    segment: u32,
    life: SegmentHeader,
    first_page: u32,
    records: Vec<Gathered>,
}

struct Gathered {
    run: Run,
    header: Rc<RecordHeader>,
    share: ShareId,
}

/// A run of a block to be stored.
pub(super) struct Offer<'a> {
    pub(super) block: BlockId,
    pub(super) identity: &'a [u8],
    /// Page-aligned offset in the block.
    pub(super) first_byte: u32,
    /// The first bytes: whole pages that are written without a copy.
    pub(super) leases: Vec<Lease>,
    /// The rest, which is copied.
    pub(super) pieces: &'a [&'a [u8]],
    pub(super) share: ShareId,
    /// For a record that is carried over, its remaining uses.
    pub(super) carried_uses: Option<u8>,
}

impl Offer<'_> {
    fn data_bytes(&self) -> usize {
        self.leased_bytes() + self.pieces.iter().map(|piece| piece.len()).sum::<usize>()
    }

    fn leased_bytes(&self) -> usize {
        self.leases.iter().map(|lease| lease.len()).sum()
    }

    fn header_pages(&self) -> u32 {
        header_pages(self.identity.len(), self.data_bytes()) as u32
    }

    fn pages(&self) -> u32 {
        self.header_pages() + pages_of(self.data_bytes()) as u32
    }
}

impl Writer {
    pub(super) fn new(buffer_bytes_max: u64) -> Writer {
        let buffers_max = (buffer_bytes_max / BUFFER_BYTES as u64).max(1) as usize;
        Writer { buffers_max, ..Writer::default() }
    }

    pub(super) fn buffer_bytes(&self) -> u64 {
        (self.buffers * BUFFER_BYTES) as u64
    }

    pub(super) fn unindexed(&self) -> u64 {
        self.unindexed
    }

    pub(super) fn unindexed_bytes(&self, share: ShareId) -> u64 {
        self.unindexed_bytes.of(share)
    }

    /// Accounts for the end of a write, whether or not it succeeded.
    fn note_ended(&mut self, records: &[Gathered]) {
        self.unindexed -= records.len() as u64;
        for Gathered { run, share, .. } in records {
            self.unindexed_bytes.subtract(*share, u64::from(run.pages()) * PAGE_BYTES as u64);
        }
    }

    /// Takes an empty buffer, if the limit allows.
    fn take_buffer(&mut self) -> Option<Buffer> {
        if let Some(buffer) = self.pool.pop() {
            return Some(buffer);
        }
        if self.buffers == self.buffers_max {
            return None;
        }
        self.buffers += 1;
        Some(Buffer::aligned(BUFFER_BYTES, PAGE_BYTES))
    }

    fn has_buffer(&self) -> bool {
        !self.pool.is_empty() || self.buffers < self.buffers_max
    }

    fn note_failure(&mut self, now: Monotonic) {
        // Writes that were in flight together count as one failure.
        if self.paused_until.is_some_and(|until| now < until) {
            return;
        }
        self.paused_until = Some(now.after(doubled(PAUSE_MIN, self.pauses, PAUSE_MAX)));
        self.pauses = self.pauses.saturating_add(1);
    }

    fn note_success(&mut self) {
        self.pauses = 0;
        self.paused_until = None;
    }
}

impl AreaStore {
    /// Keeps the bytes of a block from `first_byte` on, which lies at a page, if there is room for them now and the
    /// share stays within its maximum. The bytes are those of `leases`, which are whole pages and are not copied, followed
    /// by those of `pieces`.
    ///
    /// # Panics
    /// Where they are none, or more than [`RECORD_DATA_BYTES_MAX`].
    pub fn offer(
        &self,
        block: BlockId,
        share: ShareId,
        identity: &[u8],
        first_byte: u32,
        leases: Vec<Lease>,
        pieces: &[&[u8]],
    ) -> Offered {
        let mut offer =
            Offer { block, identity, first_byte, leases, pieces, share, carried_uses: None };
        let bytes = offer.data_bytes();
        assert!((1..=RECORD_DATA_BYTES_MAX as usize).contains(&bytes), "{bytes} bytes to keep");
        let start = u64::from(first_byte);
        let range = ByteRange::new(start, start + bytes as u64);
        if self.find(block, range) == Some(range) {
            return Offered::Held;
        }
        if !self.0.has_room_in(share, u64::from(offer.pages()) * PAGE_BYTES as u64) {
            return Offered::Refused;
        }
        let offered = self.0.append(&mut offer);
        if offered == Offered::Refused {
            self.note_lost();
        }
        offered
    }

    /// Waits until an offer that was [`Offered::Busy`] may succeed. Returns at once if nothing in
    /// progress would free space.
    pub async fn room(&self) {
        if self.0.is_making_room() {
            self.0.changed.next().await;
        }
    }

    /// Counts data that was admitted but not stored, because it was refused or was lost while it
    /// waited.
    pub fn note_lost(&self) {
        self.0.count(|counts| counts.refused += 1);
    }

    /// Writes the gathered records, and waits for all writes in flight.
    pub async fn flush(&self) {
        self.0.submit();
        while !self.0.writer.borrow().writing.is_empty() {
            self.0.changed.next().await;
        }
    }

    /// Flushes and seals the open segment, so that the next startup need not scan it in full.
    pub async fn close(&self) {
        self.0.submit();
        self.0.seal();
        self.flush().await;
    }
}

impl Area {
    /// Gathers a record, if there is room for it now.
    pub(super) fn append(self: &Rc<Self>, offer: &mut Offer<'_>) -> Offered {
        let pages = offer.pages();
        if !self.may_append(offer) {
            return Offered::Refused;
        }
        let is_carry_over = offer.carried_uses.is_some();
        if !self.is_recovered.get() || (self.is_reserved_for_reclaim.get() && !is_carry_over) {
            return Offered::Busy;
        }
        if !self.index_has_room() {
            self.reclaim_soon();
            return if self.is_making_room() { Offered::Busy } else { Offered::Refused };
        }
        if !self.ensure_segment_room(pages, is_carry_over) || !self.ensure_buffer_room(pages) {
            return if self.is_making_room() { Offered::Busy } else { Offered::Refused };
        }
        self.put(offer);
        Offered::Taken
    }

    /// Ensures that the current buffer has room for a record of `pages` pages. Returns false if no
    /// buffer is free.
    fn ensure_buffer_room(self: &Rc<Self>, pages: u32) -> bool {
        let has_room = {
            let writer = self.writer.borrow();
            let batch = writer.batch.as_ref();
            batch.is_some_and(|it| it.bytes.room() >= pages as usize * PAGE_BYTES)
        };
        if has_room {
            return true;
        }
        self.submit();
        self.gather()
    }

    /// Whether a write, reclaim or recovery is in progress, any of which may free a buffer or a
    /// segment.
    fn is_making_room(&self) -> bool {
        !self.is_recovered.get() || self.writes_are_in_flight() || self.is_reclaiming.get()
    }

    pub(super) fn writes_are_in_flight(&self) -> bool {
        let writer = self.writer.borrow();
        !writer.writing.is_empty() || writer.batch.is_some()
    }

    pub(super) fn is_being_written(&self, segment: u32) -> bool {
        self.writer.borrow().writing.contains(&segment)
    }

    pub(super) fn may_append(&self, offer: &Offer<'_>) -> bool {
        !self.is_paused() && offer.identity.len() <= IDENTITY_BYTES_MAX
    }

    /// Whether a write has failed recently.
    pub(super) fn is_paused(&self) -> bool {
        self.writer.borrow().paused_until.is_some_and(|until| self.reactor.clock().now() < until)
    }

    /// Ensures that the open segment has room for a record of `pages` pages. Returns false if no
    /// segment can be opened.
    fn ensure_segment_room(self: &Rc<Self>, pages: u32, is_carry_over: bool) -> bool {
        if self.segments.borrow().has_room(pages) {
            return true;
        }
        // A new segment begins with a new buffer.
        if !self.writer.borrow().has_buffer() && self.writer.borrow().batch.is_none() {
            return false;
        }
        self.submit();
        self.seal();
        let is_open = self.segments.borrow_mut().open_next(is_carry_over);
        self.reclaim_soon();
        is_open
    }

    /// Starts a buffer at the end of the open segment. Returns false if no buffer is free.
    fn gather(self: &Rc<Self>) -> bool {
        let mut writer = self.writer.borrow_mut();
        let Some(mut buffer) = writer.take_buffer() else { return false };
        writer.begun += 1;
        let number = writer.begun;
        let segments = self.segments.borrow();
        let open = segments.open.as_ref().expect("a segment was opened");
        let (segment, life) = (open.number, open.life);
        let mut first_page = open.next_page;
        if first_page == 1 && open.entries.is_empty() {
            buffer.extend_from_slice(&match &self.share {
                Some(share) => life.encode_pooled(self.place.segment_bytes, share.pool.shards),
                None => life.encode(),
            });
            first_page = 0;
        }
        let (bytes, records) = (buffer.into(), Vec::new());
        writer.batch = Some(WriteBatch { number, bytes, segment, life, first_page, records });
        drop((writer, segments));
        let area = Rc::clone(self);
        self.reactor.spawn(async move {
            area.reactor.sleep(GATHER_TIME).await;
            let is_still_gathered =
                area.writer.borrow().batch.as_ref().is_some_and(|it| it.number == number);
            if is_still_gathered {
                area.submit();
            }
        });
        true
    }

    /// Appends a record to the current buffer, which must have room for it.
    fn put(&self, offer: &mut Offer<'_>) {
        let mut writer = self.writer.borrow_mut();
        let batch = writer.batch.as_mut().expect("there is room in it");
        let (header_pages, pages) = (offer.header_pages(), offer.pages());
        let buffer = batch.bytes.buffer_mut();
        let mut data_offset = buffer.len() + header_pages as usize * PAGE_BYTES;
        let bytes = &mut buffer.unfilled_mut()[..pages as usize * PAGE_BYTES];
        let (header_bytes, data) = bytes.split_at_mut(header_pages as usize * PAGE_BYTES);
        let mut rest = &mut data[offer.leased_bytes()..];
        for piece in offer.pieces {
            let (now, later) = rest.split_at_mut(piece.len());
            now.copy_from_slice(piece);
            rest = later;
        }
        rest.fill(0);
        let copied = &data[offer.leased_bytes()..offer.data_bytes()];
        let pieces: Vec<&[u8]> = offer.leases.iter().map(|it| &it[..]).chain([copied]).collect();
        let seed = PageSeed { block: offer.block, life: batch.life };
        let header = RecordHeader::of_pieces(seed, offer.identity, offer.first_byte, &pieces);
        let mut segments = self.segments.borrow_mut();
        let open = segments.open.as_mut().expect("the gathering's segment is open");
        let place = Place { segment: open.number, page: open.next_page };
        header_bytes.fill(0);
        header.encode_into(place.page, header_bytes);
        buffer.advance(pages as usize * PAGE_BYTES);
        for lease in offer.leases.drain(..) {
            data_offset += lease.len();
            batch.bytes.replace(data_offset - lease.len(), lease);
        }

        let (first_byte, data_bytes) = (header.first_byte, header.data_bytes);
        let (block, page) = (offer.block, place.page);
        open.entries.push(SummaryEntry { block, page, first_byte, data_bytes, header_pages });
        open.next_page += pages;
        let header_pages = header_pages as u16;
        let uses = offer.carried_uses.unwrap_or(0);
        let run = Run { place, first_byte, data_bytes, header_pages, uses, round: 0 };
        debug_assert_eq!(run.pages(), pages, "a run knows its pages");
        batch.records.push(Gathered { run, header: Rc::new(header), share: offer.share });
        writer.unindexed += 1;
        writer.unindexed_bytes.add(offer.share, u64::from(pages) * PAGE_BYTES as u64);
    }

    /// Starts to write the gathered records.
    pub(super) fn submit(self: &Rc<Self>) {
        let Some(batch) = self.writer.borrow_mut().batch.take() else { return };
        let pin = self.begin_write(batch.segment);
        let area = Rc::clone(self);
        self.reactor.spawn(async move {
            let WriteBatch { bytes, segment, life, first_page, records, .. } = batch;
            let offset = area.segments.borrow().offset(segment, first_page);
            let (is_written, mut buffer) = area.write(bytes, offset).await;
            area.writer.borrow_mut().note_ended(&records);
            if is_written {
                area.index_records(records, life);
            }
            buffer.clear();
            area.writer.borrow_mut().pool.push(buffer);
            area.end_write(pin, is_written);
            area.reclaim_soon();
        });
    }

    /// Seals the open segment, if there is one, and writes its summary.
    pub(super) fn seal(self: &Rc<Self>) {
        let Some(open) = self.segments.borrow_mut().seal() else { return };
        if open.entries.is_empty() {
            return;
        }
        self.write_summary(open.number, &Summary { life: open.life, entries: open.entries });
    }

    /// Starts to write a summary to the end of a segment.
    pub(super) fn write_summary(self: &Rc<Self>, segment: u32, summary: &Summary) {
        let bytes = summary.encode();
        let first_page = (self.place.segment_bytes as usize - bytes.len()) / PAGE_BYTES;
        let offset = self.segments.borrow().offset(segment, first_page as u32);
        let mut buffer = Buffer::aligned(bytes.len(), PAGE_BYTES);
        buffer.extend_from_slice(&bytes);
        let pin = self.begin_write(segment);
        let area = Rc::clone(self);
        self.reactor.spawn(async move {
            let (is_written, _) = area.write(buffer.into(), offset).await;
            area.end_write(pin, is_written);
        });
    }

    /// Returns whether all bytes were written, and the buffer.
    async fn write(&self, list: GatherList, offset: u64) -> (bool, Buffer) {
        let _turn = self.queue.turn(IoClass::Fill).await;
        let (written, buffer) = self.reactor.write_at(&self.file, list, offset).await;
        let bytes = written.inspect_err(|error| self.note_error(error)).unwrap_or(0);
        self.count(|counts| counts.written_bytes += bytes as u64);
        (bytes == buffer.len(), buffer)
    }

    fn begin_write(self: &Rc<Self>, segment: u32) -> Pin {
        self.writer.borrow_mut().writing.push(segment);
        self.pin(segment)
    }

    fn end_write(&self, pin: Pin, is_written: bool) {
        let mut writer = self.writer.borrow_mut();
        let place = writer.writing.iter().position(|segment| *segment == pin.segment);
        writer.writing.swap_remove(place.expect("it was begun"));
        if is_written {
            writer.note_success();
        } else {
            writer.note_failure(self.reactor.clock().now());
            self.count(|counts| counts.write_failures += 1);
        }
        drop(writer);
        drop(pin);
        self.changed.raise();
    }

    /// Makes written records visible to lookups.
    fn index_records(&self, records: Vec<Gathered>, life: SegmentHeader) {
        let mut index = self.index.borrow_mut();
        let mut headers = self.headers.borrow_mut();
        for Gathered { run, header, share } in records {
            debug_assert_eq!(header.life, life, "a record is of its segment's life");
            let superseded = index.insert(header.block, run);
            if share != ShareId::NONE {
                index.set_share(header.block, share);
            }
            superseded.iter().for_each(|run| headers.forget(run.place));
            if !superseded.contains(&run) {
                headers.keep(run.place, header);
            }
            self.count(|counts| counts.records += 1);
        }
        drop(index);
        headers.share_budget(self.index_bytes_with(0), self.index_bytes_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_that_fail_together_are_one_failure_and_later_ones_double_the_pause() {
        let mut writer = Writer::new(3 * BUFFER_BYTES as u64);
        let mut now = Monotonic(7);
        for pause in [1, 2, 4, 8, 16, 32, 60, 60].map(Duration::from_secs) {
            for _ in 0..=3 {
                writer.note_failure(now);
            }
            assert_eq!(writer.paused_until, Some(now.after(pause)));
            now = now.after(pause);
        }
        writer.note_success();
        writer.note_failure(now);
        assert_eq!(writer.paused_until, Some(now.after(PAUSE_MIN)), "it begins anew");
    }
}
