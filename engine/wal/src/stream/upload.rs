//! Archives a stream's durable WAL and releases its records. A complete file is only ever created, and a partial file is
//! only ever extended, both by conditional PUT. A former owner's late upload thus cannot take anything away.

use std::time::Duration;

use bytes::Bytes;
use nilas_base::Backoff;
use nilas_durable::{Condition, Object};

use super::{RETRY_INTERVAL_MAX, RETRY_INTERVAL_MIN, Stream};
use crate::Problem;
use crate::archive::{checksum_name, conflict_message};
use crate::name::{FileName, Lsn, Segment, SegmentSize};

/// How often the open segment is uploaded if it has grown.
const PARTIAL_INTERVAL: Duration = Duration::from_secs(60);
/// How often a segment is compared again with an object that differs from it.
const CONFLICT_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// The pauses between the attempts at shutdown. They are few, so that an outage does not delay it.
const SHUTDOWN_RETRY_INTERVALS: [Duration; 3] =
    [Duration::from_millis(50), Duration::from_millis(200), Duration::from_millis(800)];
/// How much is copied before the shard's other tasks may run.
const COPY_STEP_BYTES: u64 = 128 << 10;

impl Stream {
    /// Whether a segment is complete, or the log needs space.
    pub(super) fn is_upload_due(&self) -> bool {
        let is_complete =
            |it: &mut super::Backlog, size: SegmentSize| size.round_down(it.end) > it.archived;
        self.position().is_some() && (self.with_backlog(is_complete) || self.needs_space(2))
    }

    /// Whether records that an upload would free take one part in `divisor` of the log. The last record always stays.
    pub(super) fn needs_space(&self, divisor: u64) -> bool {
        let (bytes, bytes_max) = self.log_bytes();
        let has_records = self.backlog.borrow().as_ref().is_some_and(|it| it.end > it.archived);
        has_records && bytes >= bytes_max / divisor
    }

    pub(super) async fn keep_uploading(&self) {
        let now = || self.reactor.clock().now();
        let mut partial_at = now().after(PARTIAL_INTERVAL);
        let mut backoff = Backoff::new(RETRY_INTERVAL_MIN, RETRY_INTERVAL_MAX);
        loop {
            // A sealed log is uploaded once. What it has beyond that is not durable, and would stay due.
            self.log.unsealed().await;
            let has_failed = self.entry.status().upload_error.is_some();
            let is_time = now() >= partial_at;
            if !is_time && !has_failed && !self.is_upload_due() {
                let _ =
                    self.reactor.timeout(partial_at.since(now()), self.upload_due.notified()).await;
                continue;
            }
            match self.upload(|| is_time || has_failed || self.needs_space(2)).await {
                Ok(()) if is_time => partial_at = now().after(PARTIAL_INTERVAL),
                Ok(()) => backoff.reset(),
                Err(Problem::Refused(_)) => self.reactor.sleep(CONFLICT_RETRY_INTERVAL).await,
                Err(_) => self.reactor.sleep(backoff.advance()).await,
            }
        }
    }

    /// Uploads all that has been received so far. Success also shows that no other node has acknowledged more.
    pub(crate) async fn flush(&self) -> Result<(), Problem> {
        self.upload(|| true).await
    }

    /// Uploads all that may have been acknowledged. It needs no other replica, since those may be stopping too.
    pub(crate) async fn flush_durable(&self) -> Result<(), Problem> {
        let mut partial = self.partial.lock().await;
        let mut pauses = SHUTDOWN_RETRY_INTERVALS.into_iter();
        loop {
            let result = self.upload_until(self.durable_end(), || true, &mut partial).await;
            match (&result, pauses.next()) {
                (Err(Problem::Failed(_)), Some(pause)) => self.reactor.sleep(pause).await,
                _ => return result,
            }
        }
    }

    async fn upload(&self, wants_partial: impl Fn() -> bool) -> Result<(), Problem> {
        let mut partial = self.partial.lock().await;
        let uploading = async {
            let end = self.confirm_end().await?;
            self.put_gap_notice().await?;
            self.upload_until(end, wants_partial, &mut partial).await
        };
        let result = uploading.await;
        self.note_upload(result.as_ref().err());
        result
    }

    /// Uploads the complete segments before `end`, and then the open one if `wants_partial` says so.
    async fn upload_until(
        &self,
        end: Option<Lsn>,
        wants_partial: impl Fn() -> bool,
        partial: &mut Option<(Segment, String)>,
    ) -> Result<(), Problem> {
        let Some(end) = end else { return Ok(()) };
        loop {
            let (segment, size, archived) =
                self.with_backlog(|it, size| (it.open_segment(size), size, it.archived));
            if archived >= end || (end < size.end(segment) && !wants_partial()) {
                return Ok(());
            }
            let content = self.assemble(size.start(segment), end.min(size.end(segment))).await;
            self.put_segment(segment, size, &content, partial).await?;
            self.with_backlog(|backlog, size| backlog.note_archived(size, content));
            // The last record keeps the stream's position.
            let needed = self.with_backlog(|backlog, _| backlog.first_record());
            self.log.release(needed.unwrap_or(self.log.end().saturating_sub(1)));
            self.publish();
        }
    }

    pub(super) fn note_upload(&self, problem: Option<&Problem>) {
        if !matches!(problem, Some(Problem::Failed(_))) {
            self.conflict.replace(problem.cloned());
        }
        let error = problem.map(|problem| problem.message().to_owned());
        let before = std::mem::replace(&mut self.entry.status().upload_error, error.clone());
        if let (None, Some(error)) = (before, error) {
            let stream = &self.entry.settings.name;
            tracing::warn!(stream, "WAL cannot be archived, and stays in the log: {error}");
            self.upload_due.notify_one();
        }
    }

    async fn assemble(&self, start: Lsn, end: Lsn) -> Bytes {
        let mut content = Vec::with_capacity(end.since(start) as usize);
        for at in (start.0..end.0).step_by(COPY_STEP_BYTES as usize).map(Lsn) {
            self.reactor.pace(COPY_STEP_BYTES).await;
            self.with_backlog(|backlog, _| {
                let slices = backlog.slices(at..end.min(at.after(COPY_STEP_BYTES)));
                slices.for_each(|slice| content.extend_from_slice(slice));
            });
        }
        assert_eq!(content.len() as u64, end.since(start), "the backlog has the open segment");
        content.into()
    }

    async fn put_segment(
        &self,
        segment: Segment,
        size: SegmentSize,
        content: &Bytes,
        partial: &mut Option<(Segment, String)>,
    ) -> Result<(), Problem> {
        let location = &self.entry.settings.location;
        let name = FileName::Partial(segment);
        let key = location.key(name);
        if content.len() as u64 == size.bytes() {
            self.create(FileName::Segment(segment), content).await?;
            // A partial file that stays behind is harmless, since readers prefer the complete one.
            if partial.take().is_some_and(|(it, _)| it == segment) {
                let _ = self.objects.delete(&key).await;
                let _ = self.objects.delete(&location.key(checksum_name(name))).await;
            }
            return Ok(());
        }
        // After a failure the ETag is unknown, so the next attempt compares the content again.
        let etag = match partial.take().filter(|(it, _)| *it == segment) {
            Some((_, etag)) => Some(etag),
            None => match self.fetch_segment(segment, size).await? {
                None => None,
                Some((found, stored)) if stored.bytes.starts_with(content) => {
                    if found == name && stored.bytes == content {
                        self.put_checksum(name, content).await?;
                        *partial = Some((segment, stored.etag));
                    }
                    return Ok(());
                }
                Some((FileName::Partial(_), it)) if content.starts_with(&it.bytes) => Some(it.etag),
                Some((name, _)) => return Err(Problem::Refused(conflict_message(location, name))),
            },
        };
        let condition = etag.as_deref().map_or(Condition::Absent, Condition::Matches);
        *partial = Some((segment, self.objects.put(&key, content.clone(), condition).await?));
        self.put_checksum(name, content).await
    }

    /// Creates a file, or checks that it exists with this content, and stores its checksum.
    pub(super) async fn create(&self, name: FileName, content: &Bytes) -> Result<(), Problem> {
        self.create_file(name, content).await?;
        self.put_checksum(name, content).await
    }

    async fn create_file(&self, name: FileName, content: &Bytes) -> Result<(), Problem> {
        let location = &self.entry.settings.location;
        let key = location.key(name);
        let Err(error) = self.objects.put(&key, content.clone(), Condition::Absent).await else {
            return Ok(());
        };
        // Any error may hide a conflict: an origin that refuses a PUT early can break the connection.
        let is_same = match self.objects.head(&key).await {
            Ok(None) | Err(_) => return Err(error.into()),
            Ok(Some((length, _))) if length != content.len() as u64 => false,
            Ok(Some(_)) => {
                self.objects.get(&key, None, content.len()).await?.ok_or(error)?.bytes == content
            }
        };
        is_same.then_some(()).ok_or_else(|| Problem::Refused(conflict_message(location, name)))
    }

    /// The complete file of a segment, or else its partial one.
    pub(super) async fn fetch_segment(
        &self,
        segment: Segment,
        size: SegmentSize,
    ) -> Result<Option<(FileName, Object)>, Problem> {
        for name in [FileName::Segment(segment), FileName::Partial(segment)] {
            let key = self.entry.settings.location.key(name);
            if let Some(object) = self.objects.get(&key, None, size.bytes() as usize).await? {
                return Ok(Some((name, object)));
            }
        }
        Ok(None)
    }
}
