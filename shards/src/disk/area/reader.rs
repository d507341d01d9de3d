//! Reads records. Only the pages that hold the requested range are read, plus the record's header
//! if it is not cached. Each page is verified against its checksum, and the header against the
//! requested block. A record that fails is dropped and counted, and the caller fetches the data
//! from the origin.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use nilas_base::ByteRange;

use super::join::join_all;
use super::pool::INHERITED;
use super::{Area, AreaStore, IoClass};
use crate::disk::format::{PAGE_BYTES, Place, RecordHeader, Run, SegmentHeader, Unreadable};
use crate::io::buffer::Buffer;
use crate::store::BlockId;

/// Limit on one read. The kernel hands much larger reads to its worker threads.
const READ_BYTES_MAX: usize = 512 << 10;
/// The origin responds faster than this.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// How long lookups avoid the device after a read timeout.
const PAUSE_AFTER_TIMEOUT: Duration = Duration::from_secs(5);

/// Verified bytes of a block.
#[derive(Debug)]
pub struct DiskBytes {
    pages: Vec<Buffer>,
    /// Offset of the requested bytes in the pages.
    skipped: usize,
    range: ByteRange,
}

/// Why a read returned no data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotOnDisk {
    /// No record holds the first requested byte.
    #[error("no record contains the requested bytes")]
    Miss,
    /// The record belongs to another object with the same hash. It is not dropped.
    #[error("the record belongs to another object")]
    Anothers,
    /// The record failed verification and was dropped.
    #[error("the record is damaged: {0}")]
    Damaged(Unreadable),
    /// The device returned an error, and the record was dropped.
    #[error("the device read failed")]
    Failed,
    #[error("the device read timed out")]
    TimedOut,
}

impl DiskBytes {
    /// The range within the block.
    pub fn range(&self) -> ByteRange {
        self.range
    }

    /// The bytes, in order.
    pub fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        let mut skipped = self.skipped;
        let mut left = self.range.len() as usize;
        self.pages.iter().map(move |pages| {
            let bytes = &pages.filled()[skipped..];
            skipped = 0;
            let here = &bytes[..bytes.len().min(left)];
            left -= here.len();
            here
        })
    }

    /// Returns the buffers that the data was read into.
    pub fn into_buffers(self) -> Vec<Buffer> {
        self.pages
    }
}

/// A record and the pages of its data to read.
#[derive(Clone, Copy)]
struct Part {
    block: BlockId,
    run: Run,
    life: SegmentHeader,
    /// Relative to the block.
    wanted: ByteRange,
}

impl Part {
    fn first_page(&self) -> u32 {
        ((self.wanted.start - self.run.range().start) / PAGE_BYTES as u64) as u32
    }

    /// The first data page to read, counted from the start of the segment.
    fn place(&self) -> u32 {
        self.run.place.page + u32::from(self.run.header_pages) + self.first_page()
    }

    fn pages(&self) -> u32 {
        let end = self.wanted.end - self.run.range().start;
        end.div_ceil(PAGE_BYTES as u64) as u32 - self.first_page()
    }
}

pub(super) struct ReadRequest<'a> {
    pub(super) block: BlockId,
    /// The object that the record must belong to. `None` accepts any.
    pub(super) identity: Option<&'a [u8]>,
    pub(super) wanted: ByteRange,
    /// Their total size must equal that of the pages that hold `wanted`. If empty, a buffer is
    /// allocated.
    pub(super) buffers: Vec<Buffer>,
    pub(super) class: IoClass,
}

impl AreaStore {
    /// Reads the prefix of `wanted` that one record of `block` holds. The record must belong to the
    /// object `identity`.
    ///
    /// # Errors
    /// If there is no such record, or it cannot be read. See [`NotOnDisk`].
    pub async fn read(
        &self,
        block: BlockId,
        identity: &[u8],
        wanted: ByteRange,
    ) -> Result<DiskBytes, NotOnDisk> {
        self.read_into(block, identity, wanted, Vec::new()).await
    }

    /// Like [`AreaStore::read`], but into `buffers`. They must be empty, have capacities of whole
    /// pages, and together fit the pages of `wanted` exactly. One record must hold all of `wanted`.
    ///
    /// # Errors
    /// As [`AreaStore::read`]. The buffers are then dropped, or still in use by the kernel.
    pub async fn read_into(
        &self,
        block: BlockId,
        identity: &[u8],
        wanted: ByteRange,
        buffers: Vec<Buffer>,
    ) -> Result<DiskBytes, NotOnDisk> {
        let (identity, class) = (Some(identity), IoClass::Read);
        let request = ReadRequest { block, identity, wanted, buffers, class };
        let (bytes, _) = self.0.read_checked(request).await?;
        self.0.count(|counts| counts.hits += 1);
        Ok(bytes)
    }
}

impl Area {
    #[inline]
    pub(super) fn note_use(&self, block: BlockId, run: Run) {
        if run.uses == 0 {
            self.earn_trial(run.data_bytes.into());
        }
        let idleness = &mut self.segments.borrow_mut().idleness;
        let round =
            idleness.note_read(run.place.segment, run.round, run.pages() * PAGE_BYTES as u32);
        self.index.borrow_mut().note_use(block, run.place, round);
        self.carry_over.borrow_mut().touch(block);
    }

    /// As [`AreaStore::read`], with the record's header.
    pub(super) async fn read_checked(
        self: &Rc<Self>,
        request: ReadRequest<'_>,
    ) -> Result<(DiskBytes, Rc<RecordHeader>), NotOnDisk> {
        let ReadRequest { block, wanted, class, .. } = request;
        let found = self.find(block, wanted);
        let (run, held) = found.ok_or(NotOnDisk::Miss)?;
        let life = self.segments.borrow().life(run.place.segment);
        let Some(life) = life else {
            // The segment is not in use, so the record can never become valid again.
            self.drop_record(block, run.place);
            return Err(NotOnDisk::Miss);
        };
        if !request.buffers.is_empty() && held != wanted {
            return Err(NotOnDisk::Miss);
        }
        let _pin = self.pin(run.place.segment);
        if class == IoClass::Read {
            self.note_use(block, run);
        }
        let part = Part { block, run, life, wanted: held };
        match self.reactor.timeout(READ_TIMEOUT, self.read_part(part, request)).await {
            Ok(_) if run.place.segment >= INHERITED && !self.pool().is_intact(run) => {
                self.drop_record(block, run.place);
                Err(NotOnDisk::Miss)
            }
            Ok(Ok((pages, header))) => {
                let skipped = (held.start - run.range().start) as usize % PAGE_BYTES;
                Ok((DiskBytes { pages, skipped, range: held }, header))
            }
            // The record is intact, and is still a hit for its own object.
            Ok(Err(NotOnDisk::Anothers)) => Err(NotOnDisk::Anothers),
            Ok(Err(why)) => {
                self.drop_record(block, run.place);
                self.count(|counts| match why {
                    NotOnDisk::Failed => counts.read_failures += 1,
                    _ => counts.damaged += 1,
                });
                Err(why)
            }
            Err(_) => {
                self.reads_paused_until.set(self.reactor.clock().now().after(PAUSE_AFTER_TIMEOUT));
                self.count(|counts| counts.read_timeouts += 1);
                Err(NotOnDisk::TimedOut)
            }
        }
    }

    async fn read_part(
        &self,
        part: Part,
        request: ReadRequest<'_>,
    ) -> Result<(Vec<Buffer>, Rc<RecordHeader>), NotOnDisk> {
        let ReadRequest { identity, buffers, class, .. } = request;
        let place = part.run.place;
        let buffers = match buffers.is_empty() {
            true => vec![Buffer::aligned(part.pages() as usize * PAGE_BYTES, PAGE_BYTES)],
            false => buffers,
        };
        let kept = self.headers.borrow().find(place, part.life);
        let is_kept = kept.is_some();
        let (pages, header) = match kept {
            Some(header) => {
                let read = self.read_buffers(place.segment, part.place(), buffers, class).await;
                (read.map_err(|_| NotOnDisk::Failed)?, header)
            }
            None => {
                // Boxed, so that the usual read does not move this large future around.
                let read = Box::pin(self.read_with_header(part, buffers, class)).await;
                let (head, pages) = read.map_err(|_| NotOnDisk::Failed)?;
                let header = RecordHeader::decode(head.filled(), part.life, place.page);
                (pages, Rc::new(header.map_err(NotOnDisk::Damaged)?))
            }
        };
        let bytes = pages.iter().map(Buffer::filled);
        check(&header, &part, bytes).map_err(NotOnDisk::Damaged)?;
        if identity.is_some_and(|identity| is_other_object(&header, identity)) {
            return Err(NotOnDisk::Anothers);
        }
        if !is_kept {
            self.headers.borrow_mut().keep(place, Rc::clone(&header));
        }
        Ok((pages, header))
    }

    /// Reads whole pages of a segment. A short read is an error.
    pub(super) async fn read_pages(
        &self,
        segment: u32,
        (first, count): (u32, u32),
        class: IoClass,
    ) -> io::Result<Buffer> {
        let buffer = Buffer::aligned(count as usize * PAGE_BYTES, PAGE_BYTES);
        let mut read = self.read_buffers(segment, first, vec![buffer], class).await?;
        Ok(read.remove(0))
    }

    /// Reads a record's header and data pages, in one operation if they are adjacent and small
    /// enough.
    async fn read_with_header(
        &self,
        part: Part,
        mut buffers: Vec<Buffer>,
        class: IoClass,
    ) -> io::Result<(Buffer, Vec<Buffer>)> {
        let Place { segment, page } = part.run.place;
        let head = Buffer::aligned(usize::from(part.run.header_pages) * PAGE_BYTES, PAGE_BYTES);
        let pages = u32::from(part.run.header_pages) + part.pages();
        if part.first_page() == 0 && pages as usize * PAGE_BYTES <= READ_BYTES_MAX {
            buffers.insert(0, head);
            let mut pages = self.read_buffers(segment, page, buffers, class).await?;
            return Ok((pages.remove(0), pages));
        }
        let reads = [(page, vec![head]), (part.place(), buffers)];
        let reads = reads.map(|(page, buffers)| self.read_buffers(segment, page, buffers, class));
        let read: io::Result<Vec<_>> = join_all(reads.into_iter()).await.into_iter().collect();
        let mut read = read?;
        let pages = read.pop().expect("both were read");
        Ok((read.remove(0).remove(0), pages))
    }

    /// Fills `buffers` with pages of a segment.
    fn read_buffers(
        &self,
        segment: u32,
        first: u32,
        buffers: Vec<Buffer>,
        class: IoClass,
    ) -> impl Future<Output = io::Result<Vec<Buffer>>> {
        let offset = self.segments.borrow().offset(segment, first);
        self.read_at(offset, buffers, class)
    }

    /// Fills `buffers` from an offset of the device.
    pub(super) async fn read_at(
        &self,
        offset: u64,
        buffers: Vec<Buffer>,
        class: IoClass,
    ) -> io::Result<Vec<Buffer>> {
        let _turn = self.queue.turn(class).await;
        let (read, buffers) = self.reactor.read_into(&self.file, buffers, offset).await;
        let read = read.inspect_err(|error| self.note_error(error))?;
        self.count(|counts| counts.read_bytes += read as u64);
        if buffers.iter().any(|buffer| buffer.room() > 0) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(buffers)
    }
}

/// Whether the record belongs to another object with the same hash.
fn is_other_object(header: &RecordHeader, identity: &[u8]) -> bool {
    if crate::mutation::collides(header.block) {
        return true;
    }
    *header.identity != *identity
}

/// Verifies the header against the index entry, and the pages against the header's checksums.
fn check<'a>(
    header: &RecordHeader,
    part: &Part,
    pages: impl Iterator<Item = &'a [u8]>,
) -> Result<(), Unreadable> {
    let Run { first_byte, data_bytes, .. } = part.run;
    let is_it = header.block == part.block
        && (header.first_byte, header.data_bytes) == (first_byte, data_bytes);
    if !is_it {
        return Err(Unreadable::Misplaced);
    }
    let pages = pages.flat_map(|bytes| bytes.chunks(PAGE_BYTES)).take(part.pages() as usize);
    match header.pages_are_right(part.first_page(), pages) {
        true => Ok(()),
        false => Err(Unreadable::Checksum),
    }
}
