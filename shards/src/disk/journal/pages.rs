//! Page I/O in a journal's area, with the aligned buffers that `O_DIRECT` requires. This module
//! does not interpret the pages.

use std::io;
use std::ops::Range;

use crate::disk::format::{AreaPlace, LogShape, PAGE_BYTES};
use crate::io::buffer::Buffer;
use crate::io::file::File;
use crate::runtime::reactor::{self, Reactor};

/// Limit on attempts after a failed read or a transfer that ends within a page. Both can be
/// transient.
const TRIES_MAX: usize = 8;

pub(super) struct AreaPages {
    pub(super) reactor: Reactor,
    pub(super) place: AreaPlace,
    pub(super) shape: LogShape,
    file: File,
    /// The ranges of the device that make up the area.
    extents: Vec<Range<u64>>,
}

/// A read in flight.
pub(super) struct Reading {
    pub(super) page: u32,
    pub(super) pages: u32,
    reading: reactor::Reading,
}

impl AreaPages {
    pub(super) fn new(
        reactor: Reactor,
        file: File,
        place: AreaPlace,
        extents: Vec<Range<u64>>,
    ) -> AreaPages {
        AreaPages { reactor, place, shape: LogShape::new(place.length), file, extents }
    }

    /// Starts a read of contiguous pages, which proceeds without being polled.
    pub(super) fn start_read(&self, page: u32, pages: u32) -> Reading {
        let buffer = Buffer::aligned(pages as usize * PAGE_BYTES, PAGE_BYTES);
        let reading = self.reactor.read_into(&self.file, vec![buffer], self.offset(page));
        Reading { page, pages, reading }
    }

    /// Waits for a read. The buffer is only partly filled if the rest is unreadable.
    pub(super) async fn finish_read(&self, reading: Reading) -> Buffer {
        let Reading { page, reading, .. } = reading;
        let (mut result, mut buffers) = reading.await;
        let mut buffer = buffers.pop().expect("it was given");
        let mut tries = 1;
        while buffer.room() > 0 && tries < TRIES_MAX {
            // A read may be short. After an error or a partial page, start again from the
            // beginning, because the offset and the memory would not be aligned.
            if result.is_err() || !buffer.len().is_multiple_of(PAGE_BYTES) {
                buffer.clear();
                tries += 1;
            } else if result.is_ok_and(|count| count == 0) {
                break;
            }
            let offset = self.offset(page) + buffer.len() as u64;
            (result, buffer) = self.reactor.read_at(&self.file, buffer, offset).await;
        }
        buffer
    }

    /// Writes whole pages.
    pub(super) async fn write(&self, page: u32, bytes: &[u8]) -> io::Result<()> {
        let (mut written, mut tries) = (0, 0);
        while written < bytes.len() {
            let page = page + (written / PAGE_BYTES) as u32;
            let piece = self.contiguous_part(page, &bytes[written..]);
            let mut buffer = Buffer::aligned(piece.len(), PAGE_BYTES);
            buffer.extend_from_slice(piece);
            let offset = self.offset(page);
            let (count, _) = self.reactor.write_at(&self.file, buffer, offset).await;
            // A partially written page is written again.
            let whole = count? / PAGE_BYTES * PAGE_BYTES;
            written += whole;
            tries = if whole > 0 { 0 } else { tries + 1 };
            if tries == TRIES_MAX {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    /// Reads pages back and compares them with `bytes`. A misdirected write reports success but
    /// leaves valid old data in place, which could lose a tombstone. A mismatch is retried, because
    /// the read may be at fault.
    pub(super) async fn verify(&self, mut page: u32, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let piece = self.contiguous_part(page, bytes);
            self.verify_contiguous(page, piece).await?;
            page += (piece.len() / PAGE_BYTES) as u32;
            bytes = &bytes[piece.len()..];
        }
        Ok(())
    }

    async fn verify_contiguous(&self, page: u32, bytes: &[u8]) -> io::Result<()> {
        let pages = (bytes.len() / PAGE_BYTES) as u32;
        for _ in 0..TRIES_MAX {
            let reading = self.start_read(page, pages);
            if self.finish_read(reading).await.filled() == bytes {
                return Ok(());
            }
        }
        Err(io::Error::from_raw_os_error(libc::EIO))
    }

    pub(super) async fn sync(&self) -> io::Result<()> {
        self.reactor.sync(&self.file).await
    }

    fn offset(&self, page: u32) -> u64 {
        self.rest_of_extent(page).start
    }

    /// How many pages from this one on are adjacent on the device.
    pub(super) fn contiguous_pages(&self, page: u32) -> u32 {
        let rest = self.rest_of_extent(page);
        ((rest.end - rest.start) / PAGE_BYTES as u64) as u32
    }

    fn contiguous_part<'a>(&self, page: u32, bytes: &'a [u8]) -> &'a [u8] {
        &bytes[..bytes.len().min(self.contiguous_pages(page) as usize * PAGE_BYTES)]
    }

    fn rest_of_extent(&self, page: u32) -> Range<u64> {
        let mut skip = u64::from(page) * PAGE_BYTES as u64;
        for extent in &self.extents {
            if extent.start + skip < extent.end {
                return extent.start + skip..extent.end;
            }
            skip -= extent.end - extent.start;
        }
        panic!("page {page} is outside of the journal")
    }
}
