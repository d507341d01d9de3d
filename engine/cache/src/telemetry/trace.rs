//! Records a trace of clients' reads, only while a recorder is active. A shard pushes each read into a bounded queue
//! and never waits: if the queue is full, the read is dropped and counted. A trace contains no names. An object is
//! identified by a number, which changes with its version.

use std::fmt::Write;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use crossbeam_queue::ArrayQueue;
use nilas_base::{ByteRange, Clock, Monotonic};

use crate::object::mapping::Mapping;

/// The header line of a trace. Each further line is one read.
pub const COLUMNS: &str = "object,length,start,end";
/// The capacity of the queue. Further reads are dropped.
pub(crate) const READS_WAITING_MAX: usize = 64 << 10;
/// A recording ends when its recorder has not fetched for this long.
pub const UNFETCHED_TIME_MAX: Duration = Duration::from_secs(10);

/// One read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TracedRead {
    object: u64,
    length: u64,
    range: ByteRange,
}

/// A handle to the trace queue; clones share it.
#[derive(Clone, Debug, Default)]
pub struct Tracer(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    is_on: AtomicBool,
    /// Allocated when the first recording begins.
    reads: OnceLock<ArrayQueue<TracedRead>>,
    lost: AtomicU64,
    recording: Mutex<Option<Recording>>,
}

/// The active recording.
#[derive(Clone, Copy, Debug)]
struct Recording {
    recorder: u64,
    fetched: Monotonic,
}

/// The result of [`Tracer::fetch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetched {
    /// The reads since the last fetch, one per line.
    pub lines: String,
    /// The number of reads that were dropped since the last fetch.
    pub lost: u64,
}

/// The error that another recording is active.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("another trace recording is in progress; stop it, wait ten seconds and try again")]
pub struct Recorded;

impl Tracer {
    /// Records a read of a version, if a recording is active.
    pub fn note(&self, mapping: &Mapping, range: ByteRange) {
        // A race with the start or end of a recording is harmless.
        if !self.0.is_on.load(Ordering::Relaxed) || range.is_empty() {
            return;
        }
        let [a, b, c, d, e, f, g, h, ..] = mapping.version;
        let object = u64::from_le_bytes([a, b, c, d, e, f, g, h]);
        self.push(TracedRead { object, length: mapping.length, range });
    }

    fn push(&self, read: TracedRead) {
        let Some(reads) = self.0.reads.get() else { return };
        if reads.push(read).is_err() {
            self.0.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the reads since the last fetch of `recorder`. Its first call starts the recording.
    ///
    /// # Errors
    /// If another recorder is active.
    pub fn fetch(&self, recorder: u64, clock: &Clock) -> Result<Fetched, Recorded> {
        let now = clock.now();
        let is_new = {
            let mut recording = self.0.recording.lock().unwrap_or_else(PoisonError::into_inner);
            let known = recording.filter(|it| now.since(it.fetched) < UNFETCHED_TIME_MAX);
            if known.is_some_and(|it| it.recorder != recorder) {
                return Err(Recorded);
            }
            *recording = Some(Recording { recorder, fetched: now });
            known.is_none()
        };
        let reads = self.0.reads.get_or_init(|| ArrayQueue::new(READS_WAITING_MAX));
        if is_new {
            // Discards the remains of an earlier recording.
            while reads.pop().is_some() {}
            self.0.lost.store(0, Ordering::Relaxed);
            self.0.is_on.store(true, Ordering::Relaxed);
        }
        Ok(Fetched { lines: self.lines(reads), lost: self.0.lost.swap(0, Ordering::Relaxed) })
    }

    /// Takes at most the queue's capacity, so that a fetch ends even under load.
    fn lines(&self, reads: &ArrayQueue<TracedRead>) -> String {
        let mut lines = String::new();
        for _ in 0..READS_WAITING_MAX {
            let Some(TracedRead { object, length, range }) = reads.pop() else { break };
            let _ = writeln!(lines, "{object},{length},{},{}", range.start, range.end);
        }
        lines
    }

    /// Ends a recording whose recorder has stopped fetching.
    pub fn look(&self, clock: &Clock) {
        let mut recording = self.0.recording.lock().unwrap_or_else(PoisonError::into_inner);
        if recording.is_some_and(|it| clock.now().since(it.fetched) >= UNFETCHED_TIME_MAX) {
            self.0.is_on.store(false, Ordering::Relaxed);
            *recording = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(object: u64) -> TracedRead {
        TracedRead { object, length: 100, range: ByteRange::new(10, 20) }
    }

    #[test]
    fn each_read_is_fetched_once() {
        let (tracer, clock) = (Tracer::default(), Clock::system());
        tracer.push(read(1));
        assert_eq!(tracer.fetch(7, &clock), Ok(Fetched { lines: String::new(), lost: 0 }));
        tracer.push(read(2));
        tracer.push(read(3));
        let lines = "2,100,10,20\n3,100,10,20\n".to_owned();
        assert_eq!(tracer.fetch(7, &clock), Ok(Fetched { lines, lost: 0 }));
        assert_eq!(tracer.fetch(7, &clock).map(|it| it.lines), Ok(String::new()));
        assert_eq!(tracer.fetch(8, &clock), Err(Recorded));
    }

    #[test]
    fn a_full_queue_loses_reads_and_counts_them() {
        let (tracer, clock) = (Tracer::default(), Clock::system());
        tracer.fetch(7, &clock).expect("nobody else records");
        for object in 0..READS_WAITING_MAX as u64 + 5 {
            tracer.push(read(object));
        }
        let fetched = tracer.fetch(7, &clock).expect("it is its own");
        assert_eq!((fetched.lines.lines().count(), fetched.lost), (READS_WAITING_MAX, 5));
    }
}
