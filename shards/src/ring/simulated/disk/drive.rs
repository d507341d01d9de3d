//! One simulated disk. It executes operations, injects the faults of its `DiskCondition`, and draws
//! their latencies. The parent module schedules their completions.

use std::io;
use std::time::Duration;

use nilas_base::Rng;

use super::condition::DiskCondition;
use super::event::DiskEvents;
use super::fault::{Interruption, Misdirection, draw_fewer, draw_within};
use super::medium::{Medium, Write};
use crate::io::buffer::Buffer;
use crate::io::gather::GatherList;

/// The shortest operation.
const DELAY_US_MIN: u64 = 5;

pub(super) struct Drive {
    pub(super) condition: DiskCondition,
    pub(super) events: DiskEvents,
    pub(super) rng: Rng,
    pub(super) medium: Medium,
}

impl Drive {
    pub(super) fn new(bytes: usize, rng: Rng) -> Drive {
        Drive {
            condition: DiskCondition::default(),
            events: DiskEvents::default(),
            rng,
            medium: Medium::new(bytes),
        }
    }

    /// Draws the latency of an operation that normally takes up to `usual_us_max`.
    pub(super) fn draw_delay(&mut self, usual_us_max: u64) -> Duration {
        let condition = self.condition;
        if self.draw_fault(condition.stall_one_in) {
            self.events.stalls += 1;
            return Duration::from_millis(1 + self.rng.below(condition.stall_ms_max.max(1)));
        }
        let is_slow = self.rng.chance(1, condition.slow_one_in);
        let longest = if is_slow { condition.slow_delay_us_max } else { usual_us_max };
        let beyond = longest.saturating_sub(DELAY_US_MIN).max(1);
        Duration::from_micros(DELAY_US_MIN + self.rng.below(beyond))
    }

    /// Reads into the buffers' free space, in order. Returns zero at the end of the disk.
    pub(super) fn read(&mut self, buffers: &mut [Buffer], offset: u64) -> io::Result<usize> {
        self.events.reads += 1;
        let mut room = 0;
        for buffer in buffers.iter_mut() {
            self.check_alignment(buffer.unfilled_mut(), offset + room as u64)?;
            room += buffer.room();
        }
        if self.draw_fault(self.condition.read_error_one_in) {
            self.events.read_errors += 1;
            return Err(errno(libc::EIO));
        }
        let (offset, there) = self.within(offset, room);
        let count = self.shorten(there, self.condition.short_read_one_in);
        self.events.short_reads += u64::from(count < there);
        if count > 0 {
            let mut bytes = vec![0; count];
            self.fill(&mut bytes, offset);
            let mut rest = &bytes[..];
            for buffer in buffers {
                let (here, later) = rest.split_at(rest.len().min(buffer.room()));
                buffer.extend_from_slice(here);
                rest = later;
            }
        }
        Ok(count)
    }

    /// Writes to the volatile cache. A disk does not grow, so a write beyond its end fails with
    /// `ENOSPC`.
    pub(super) fn write(&mut self, list: &GatherList, offset: u64) -> io::Result<usize> {
        self.events.writes += 1;
        list.slices().try_for_each(|slice| self.check_alignment(slice, offset))?;
        let bytes = list.to_vec();
        let (offset, there) = self.within(offset, bytes.len());
        let is_full = self.draw_fault(self.condition.no_space_one_in);
        if is_full || there == 0 && !bytes.is_empty() {
            self.events.no_space += 1;
            return Err(errno(libc::ENOSPC));
        }
        if self.draw_fault(self.condition.write_error_one_in) {
            self.events.write_errors += 1;
            self.write_in_part(&bytes[..there], offset);
            return Err(errno(libc::EIO));
        }
        let count = self.shorten(there, self.condition.short_write_one_in);
        self.events.short_writes += u64::from(count < there);
        self.put(&bytes[..count], offset);
        Ok(count)
    }

    /// Makes the disk's first `writes` writes durable.
    pub(super) fn sync(&mut self, writes: u64) -> io::Result<()> {
        self.events.syncs += 1;
        if self.draw_fault(self.condition.sync_error_one_in) {
            self.events.sync_errors += 1;
            self.medium.fail_sync(writes, (&mut self.rng, &mut self.events));
            return Err(errno(libc::EIO));
        }
        self.medium.sync(writes);
        Ok(())
    }

    /// Applies an interrupted write: none, some or all of it reaches the cache.
    pub(super) fn interrupt_write(&mut self, bytes: &[u8], offset: u64) {
        let (offset, there) = self.within(offset, bytes.len());
        self.write_in_part(&bytes[..there], offset);
    }

    /// Simulates a power cut with these writes in flight.
    pub(super) fn crash(&mut self, in_flight: &[(GatherList, u64)]) {
        self.events.crashes += 1;
        let writes: Vec<Write> = in_flight
            .iter()
            .map(|(list, offset)| {
                let mut bytes = list.to_vec();
                let (offset, there) = self.within(*offset, bytes.len());
                bytes.truncate(there);
                Write { offset, bytes }
            })
            .collect();
        self.medium.crash(&writes, (&mut self.rng, &mut self.events));
    }

    pub(super) fn draw_fault(&mut self, one_in: Option<u64>) -> bool {
        one_in.is_some_and(|one_in| self.rng.chance(1, one_in))
    }

    fn fill(&mut self, into: &mut [u8], offset: usize) {
        let count = into.len();
        if self.draw_fault(self.condition.rot_one_in) {
            self.events.rotten_bits += 1;
            let at = offset + draw_within(&mut self.rng, 0..count);
            let mask = 1 << self.rng.below(8);
            self.medium.change(at..at + 1, |_, byte| *byte ^= mask);
        }
        let seen = self.medium.seen();
        into.copy_from_slice(&seen[offset..offset + count]);
        if let Some(Misdirection { within, to }) =
            self.draw_misdirection(self.condition.misdirected_read_one_in, (offset, count))
        {
            self.events.misdirected_reads += 1;
            let length = within.len();
            into[within].copy_from_slice(&self.medium.seen()[to..to + length]);
        }
        if self.draw_fault(self.condition.flip_one_in) {
            self.events.flipped_bits += 1;
            let at = draw_within(&mut self.rng, 0..count);
            into[at] ^= 1 << self.rng.below(8);
        }
    }

    fn put(&mut self, bytes: &[u8], offset: usize) {
        let one_in = self.condition.misdirected_write_one_in;
        let place = (offset, bytes.len());
        let Some(Misdirection { within, to }) = self.draw_misdirection(one_in, place) else {
            return self.medium.write(offset, bytes);
        };
        self.events.misdirected_writes += 1;
        let (start, end) = (within.start, within.end);
        self.medium.write(offset, &bytes[..start]);
        self.medium.write(to, &bytes[within]);
        self.medium.write(offset + end, &bytes[end..]);
    }

    fn write_in_part(&mut self, bytes: &[u8], offset: usize) {
        let place = (offset, bytes.len());
        let interruption = Interruption::PerWrite;
        for part in interruption.landed(&mut self.rng, &mut self.events, place) {
            self.medium.write(offset + part.start, &bytes[part]);
        }
    }

    fn draw_misdirection(
        &mut self,
        one_in: Option<u64>,
        place: (usize, usize),
    ) -> Option<Misdirection> {
        let disk_bytes = self.medium.seen().len();
        let misses = self.draw_fault(one_in) && place.1 > 0;
        misses.then(|| Misdirection::draw(&mut self.rng, disk_bytes, place)).flatten()
    }

    fn shorten(&mut self, count: usize, one_in: Option<u64>) -> usize {
        let is_short = self.draw_fault(one_in);
        is_short.then(|| draw_fewer(&mut self.rng, count)).flatten().unwrap_or(count)
    }

    /// Clamps an offset and a length to the disk's size.
    fn within(&self, offset: u64, length: usize) -> (usize, usize) {
        let disk_bytes = self.medium.seen().len();
        let offset = usize::try_from(offset).unwrap_or(disk_bytes).min(disk_bytes);
        (offset, length.min(disk_bytes - offset))
    }

    fn check_alignment(&mut self, memory: &[u8], offset: u64) -> io::Result<()> {
        let alignment = self.condition.alignment_bytes;
        let is_aligned = offset.is_multiple_of(alignment as u64)
            && memory.len().is_multiple_of(alignment)
            && memory.as_ptr().addr().is_multiple_of(alignment);
        if is_aligned {
            return Ok(());
        }
        self.events.misaligned += 1;
        Err(errno(libc::EINVAL))
    }
}

fn errno(number: i32) -> io::Error {
    io::Error::from_raw_os_error(number)
}
