//! Reads ranges of an area sequentially, with read-ahead. Unreadable pages are returned as zeros,
//! which decode as neither a batch nor a ledger, and set `is_incomplete`.

use std::collections::VecDeque;
use std::ops::Range;

use super::pages::{AreaPages, Reading};
use crate::disk::format::{Batch, PAGE_BYTES, Unreadable};

/// 512 KiB, the largest single read.
const PIECE_PAGES_MAX: u32 = 128;
const PIECES_IN_FLIGHT_MAX: usize = 4;

/// A forward-only stream of pages. Pages before the last requested one are discarded.
pub(super) struct PageStream<'a> {
    area: &'a AreaPages,
    /// The ranges that have not been submitted yet.
    spans: VecDeque<Range<u32>>,
    in_flight: VecDeque<Reading>,
    window: Vec<u8>,
    /// The window's first page.
    window_page: u32,
    /// Whether something could not be read.
    pub(super) is_incomplete: bool,
}

impl<'a> PageStream<'a> {
    /// Reads `spans` in order.
    pub(super) fn new(
        area: &'a AreaPages,
        spans: impl IntoIterator<Item = Range<u32>>,
    ) -> PageStream<'a> {
        let spans = spans.into_iter().filter(|span| span.start < span.end).collect();
        let in_flight = VecDeque::new();
        let window = Vec::new();
        PageStream { area, spans, in_flight, window, window_page: 0, is_incomplete: false }
    }

    /// Decodes the batch at `page`, regardless of its owner and generation.
    pub(super) async fn batch(&mut self, page: u32) -> Result<Batch<'_>, Unreadable> {
        let first = self.pages(page, 1).await.ok_or(Unreadable::Foreign)?;
        let pages = Batch::pages_told_by(first)?;
        let (device, area) = (self.area.place.device, self.area.place.number);
        let bytes = self.pages(page, pages).await.ok_or(Unreadable::Checksum)?;
        Batch::decode(bytes, device, area, page)
    }

    /// Returns `count` pages from `page` on, if they are within one span.
    pub(super) async fn pages(&mut self, page: u32, count: u32) -> Option<&[u8]> {
        while page < self.window_page || page + count > self.window_end() {
            self.slide(page).await?;
        }
        let start = (page - self.window_page) as usize * PAGE_BYTES;
        Some(&self.window[start..][..count as usize * PAGE_BYTES])
    }

    fn window_end(&self) -> u32 {
        self.window_page + (self.window.len() / PAGE_BYTES) as u32
    }

    /// Appends the next read to the window, and drops the pages before `page`. Returns `None` if
    /// there is no next read, or it is not contiguous with the requested pages.
    async fn slide(&mut self, page: u32) -> Option<()> {
        self.read_ahead();
        let reading = self.in_flight.pop_front()?;
        let (piece_page, piece_pages) = (reading.page, reading.pages);
        let piece = self.area.finish_read(reading).await;
        let is_begun = (self.window_page..self.window_end()).contains(&page);
        if is_begun && piece_page != self.window_end() {
            return None;
        }
        if is_begun {
            self.window.drain(..(page - self.window_page) as usize * PAGE_BYTES);
            self.window_page = page;
        } else {
            self.window.clear();
            self.window_page = piece_page;
        }
        let end = self.window.len() + piece_pages as usize * PAGE_BYTES;
        self.window.extend_from_slice(piece.filled());
        self.is_incomplete |= self.window.len() < end;
        self.window.resize(end, 0);
        Some(())
    }

    fn read_ahead(&mut self) {
        while self.in_flight.len() < PIECES_IN_FLIGHT_MAX
            && let Some(span) = self.spans.front_mut()
        {
            let pages = PIECE_PAGES_MAX.min(span.end - span.start);
            let pages = pages.min(self.area.contiguous_pages(span.start));
            self.in_flight.push_back(self.area.start_read(span.start, pages));
            span.start += pages;
            if span.start == span.end {
                self.spans.pop_front();
            }
        }
    }
}
