//! The audit log: denied requests, and changes to anything other than objects. A shard pushes a record into a bounded
//! queue, and one thread writes the file. No request waits for the file: if the queue is full or the file is
//! unwritable, the record is dropped and counted. `record` defines a line, `writer` writes the file, and `s3::audit`
//! selects the requests.

mod record;
mod writer;

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nilas_base::Clock;

pub use record::{Outcome, Record};
use writer::Writer;

/// The capacity of the queue. Further records are dropped.
pub(crate) const RECORDS_WAITING_MAX: usize = 1024;
/// How long shutdown waits for queued records to be written.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(2);

/// A handle to the audit log; clones write to the same file. The default handle discards records.
#[derive(Clone, Debug, Default)]
pub struct AuditLog(Option<Arc<Shared>>);

#[derive(Debug)]
struct Shared {
    records: SyncSender<Message>,
    clock: Clock,
    tally: Arc<Tally>,
}

/// A message to the writer thread.
#[derive(Debug)]
enum Message {
    Record(Box<Record>),
    /// Stops the writer.
    End,
}

/// Counts of records, by outcome.
#[derive(Debug, Default)]
struct Tally {
    written: AtomicU64,
    /// Records that found the queue full.
    dropped: AtomicU64,
    /// Records that could not be written.
    failed: AtomicU64,
    /// Set when shutdown has started.
    is_ending: AtomicBool,
}

/// Cumulative counts of records, by outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuditCounts {
    pub written: u64,
    /// Lost because the queue was full.
    pub dropped: u64,
    /// Lost because the file could not be written.
    pub failed: u64,
}

/// The writer thread. Dropping it flushes the queued records.
#[derive(Debug)]
pub struct AuditThread {
    log: AuditLog,
    /// Disconnected when the thread has ended.
    ended: Mutex<Receiver<()>>,
}

impl AuditThread {
    /// Opens the file at `path` to append to it, and starts its thread.
    pub fn start(path: &Path, clock: Clock) -> io::Result<AuditThread> {
        let (records, queue) = mpsc::sync_channel(RECORDS_WAITING_MAX);
        let tally = Arc::new(Tally::default());
        let writer = Writer::open(path, clock.clone(), Arc::clone(&tally))?;
        let (ending, ended) = mpsc::channel();
        std::thread::Builder::new().name("nilas-audit".to_owned()).spawn(move || {
            writer.run(&queue);
            drop(ending);
        })?;
        let shared = Shared { records, clock, tally };
        Ok(AuditThread { log: AuditLog(Some(Arc::new(shared))), ended: Mutex::new(ended) })
    }

    pub fn log(&self) -> &AuditLog {
        &self.log
    }
}

impl Drop for AuditThread {
    fn drop(&mut self) {
        let Some(shared) = &self.log.0 else { return };
        shared.tally.is_ending.store(true, Ordering::SeqCst);
        // If the queue is full, the thread is awake and sees the flag.
        let _ = shared.records.try_send(Message::End);
        // The timeout keeps a hung disk from blocking shutdown.
        let ended = self.ended.get_mut().expect("nobody else takes it");
        let _ = ended.recv_timeout(CLOSE_TIME_MAX);
    }
}

impl AuditLog {
    /// Whether an audit file is configured.
    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Queues a record, or drops and counts it; never waits.
    pub fn write(&self, record: Record) {
        let Some(shared) = &self.0 else { return };
        let record = Box::new(record.at(shared.clock.wall()));
        if shared.records.try_send(Message::Record(record)).is_err() {
            shared.tally.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The counts of records; `None` if no audit file is configured.
    pub fn counts(&self) -> Option<AuditCounts> {
        let tally = &self.0.as_ref()?.tally;
        Some(AuditCounts {
            written: tally.written.load(Ordering::Relaxed),
            dropped: tally.dropped.load(Ordering::Relaxed),
            failed: tally.failed.load(Ordering::Relaxed),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn started() -> (AuditThread, tempfile::TempDir, std::path::PathBuf) {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("audit.log");
        let thread = AuditThread::start(&path, Clock::system()).expect("the folder is writable");
        (thread, folder, path)
    }

    #[test]
    fn queued_records_are_flushed_at_shutdown() {
        let (thread, _folder, path) = started();
        for _ in 0..100 {
            thread.log().write(Record::new("GetObject", "GET", Outcome::Refused));
        }
        drop(thread);
        assert_eq!(std::fs::read_to_string(path).expect("a file").lines().count(), 100);
    }

    #[test]
    fn a_full_queue_loses_records_and_counts_them() {
        let (records, queue) = mpsc::sync_channel(1);
        let shared = Shared { records, clock: Clock::system(), tally: Arc::default() };
        let log = AuditLog(Some(Arc::new(shared)));
        for _ in 0..3 {
            log.write(Record::new("GetObject", "GET", Outcome::Refused));
        }
        assert_eq!(log.counts().expect("it is on").dropped, 2);
        drop(queue);
        assert!(!AuditLog::default().is_on());
        AuditLog::default().write(Record::new("GetObject", "GET", Outcome::Refused));
    }

    #[test]
    fn start_fails_if_the_file_cannot_be_created() {
        let folder = tempfile::tempdir().expect("a folder");
        AuditThread::start(&folder.path().join("none/audit.log"), Clock::system())
            .expect_err("there is no such folder");
    }
}
