//! The thread that writes the audit file. It appends queued records in batches. It also checks the path periodically
//! and reopens a file that was moved or removed, so that any log rotation tool works.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use nilas_base::{Clock, Monotonic};

use super::{Message, Tally};
use crate::telemetry::log_file::LogFile;

/// How often the file is checked for rotation.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of records in one write.
const BATCH_RECORDS_MAX: usize = 256;

#[derive(Debug)]
pub(super) struct Writer {
    file: LogFile,
    clock: Clock,
    tally: Arc<Tally>,
    checked_at: Monotonic,
    has_warned_of_drops: bool,
}

impl Writer {
    pub(super) fn open(path: &Path, clock: Clock, tally: Arc<Tally>) -> io::Result<Writer> {
        let (file, checked_at) = (LogFile::open("log.audit_file", path)?, clock.now());
        Ok(Writer { file, clock, tally, checked_at, has_warned_of_drops: false })
    }

    /// Writes records until a stop is requested, or all senders are dropped.
    pub(super) fn run(mut self, queue: &Receiver<Message>) {
        let mut lines = Vec::new();
        loop {
            let (count, is_last) = gather(queue, &mut lines);
            if self.clock.now().since(self.checked_at) >= CHECK_INTERVAL {
                self.check_file();
            }
            if count > 0 {
                self.write(&lines, count);
                lines.clear();
            }
            // `Message::End` is lost if the queue is full, so the flag is checked too.
            let is_ending = count == 0 && self.tally.is_ending.load(Ordering::SeqCst);
            if is_last || is_ending {
                return;
            }
        }
    }

    fn write(&mut self, lines: &[u8], count: u64) {
        let counter =
            if self.file.append(lines) { &self.tally.written } else { &self.tally.failed };
        counter.fetch_add(count, Ordering::Relaxed);
    }

    /// Reopens the file if it was rotated, and warns once about dropped records.
    fn check_file(&mut self) {
        self.checked_at = self.clock.now();
        if self.tally.dropped.load(Ordering::Relaxed) > 0 && !self.has_warned_of_drops {
            self.has_warned_of_drops = true;
            tracing::warn!(
                "records for log.audit_file came faster than they could be written, and some were \
                 lost; nilas_audit_lost_total counts them"
            );
        }
        self.file.reopen_if_rotated();
    }
}

/// Waits for a record, and appends it and those queued behind it to `lines`. Returns their number, and whether they are
/// the last.
fn gather(queue: &Receiver<Message>, lines: &mut Vec<u8>) -> (u64, bool) {
    let mut next = match queue.recv_timeout(CHECK_INTERVAL) {
        Ok(message) => Some(message),
        Err(RecvTimeoutError::Timeout) => return (0, false),
        Err(RecvTimeoutError::Disconnected) => return (0, true),
    };
    for count in 0..BATCH_RECORDS_MAX as u64 {
        match next.take().or_else(|| queue.try_recv().ok()) {
            Some(Message::Record(record)) => record.write_line(lines),
            Some(Message::End) => return (count, true),
            None => return (count, false),
        }
    }
    (BATCH_RECORDS_MAX as u64, false)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::super::{Outcome, Record};
    use super::*;

    fn writer(path: &Path) -> Writer {
        Writer::open(path, Clock::system(), Arc::default()).expect("the folder is writable")
    }

    fn lines(path: &Path) -> usize {
        std::fs::read_to_string(path).expect("a file").lines().count()
    }

    #[test]
    fn a_rotated_file_is_reopened() {
        let folder = tempfile::tempdir().expect("a folder");
        let (path, moved) = (folder.path().join("audit"), folder.path().join("audit.1"));
        let mut writer = writer(&path);
        writer.write(b"{}\n", 1);
        std::fs::rename(&path, &moved).expect("a file");
        writer.check_file();
        writer.write(b"{}\n{}\n", 2);
        std::fs::remove_file(&path).expect("a file");
        writer.check_file();
        assert_eq!((lines(&moved), lines(&path)), (1, 0));
        writer.check_file();
        writer.write(b"{}\n", 1);
        assert_eq!(lines(&path), 1);
        assert_eq!(writer.tally.written.load(Ordering::Relaxed), 4);
    }

    #[test]
    fn a_restart_appends_and_only_the_owner_can_read_the_file() {
        use std::os::unix::fs::PermissionsExt;
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("audit");
        writer(&path).write(b"{}\n", 1);
        writer(&path).write(b"{}\n", 1);
        assert_eq!(lines(&path), 2);
        let mode = std::fs::metadata(&path).expect("a file").permissions().mode();
        assert_eq!(mode & 0o777, crate::telemetry::log_file::FILE_MODE);
    }

    #[test]
    fn a_full_queue_is_written_before_the_end() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("audit");
        let writer = writer(&path);
        let (sender, queue) = mpsc::sync_channel(3 * BATCH_RECORDS_MAX);
        for _ in 0..3 * BATCH_RECORDS_MAX {
            let record = Record::new("GetObject", "GET", Outcome::Refused);
            sender.try_send(Message::Record(Box::new(record))).expect("there is room");
        }
        writer.tally.is_ending.store(true, Ordering::SeqCst);
        writer.run(&queue);
        assert_eq!(lines(&path), 3 * BATCH_RECORDS_MAX);
        drop(sender);
    }
}
