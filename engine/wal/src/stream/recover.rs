//! Rebuilds a stream's backlog when its log opens, without Postgres. The log has the position and what the bucket lacks,
//! and the bucket has the beginning of the open segment. With an empty log, the stream continues after the newest file.

use bytes::Bytes;
use nilas_base::Backoff;
use nilas_durable::Condition;

use super::{RETRY_INTERVAL_MAX, RETRY_INTERVAL_MIN, Stream};
use crate::Problem;
use crate::archive::{Contents, MARKER_BYTES_MAX, MARKER_NAME, Marker};
use crate::backlog::Backlog;
use crate::name::{FileName, SegmentSize};

impl Stream {
    /// Tries until it succeeds.
    pub(super) async fn recover(&self, mut records: Vec<Bytes>) {
        let mut backoff = Backoff::new(RETRY_INTERVAL_MIN, RETRY_INTERVAL_MAX);
        while let Err(problem) = self.try_recover(&records).await {
            if self.accepts_gap.take() && matches!(problem, Problem::Gap(_)) {
                records.clear();
                self.log.release(self.log.end());
            } else {
                self.back_off(&problem, &mut backoff).await;
            }
        }
    }

    async fn try_recover(&self, records: &[Bytes]) -> Result<(), Problem> {
        let location = &self.entry.settings.location;
        let replayed = Backlog::replay(self.log.start(), records).map_err(|cause| {
            Problem::Refused(format!("its log cannot be read: {cause}; upgrade Nilas on this node"))
        })?;
        // Discarded records must not come back once the archive has changed.
        self.local.confirm_writer(&self.log).await?;
        let Some(marker) = self.load_marker().await? else {
            let cause = format!("{location}/{MARKER_NAME} has been deleted");
            return replayed.map_or(Ok(()), |_| Err(self.gap(&cause)));
        };
        let size = marker.segment_bytes;
        let mut backlog = match replayed {
            None => self.continue_archive(size).await?,
            some => some,
        };
        if let Some(backlog) = &mut backlog {
            self.load_open_segment(backlog, size).await?;
        }
        self.marker.replace(Some(marker));
        self.backlog.replace(backlog);
        self.durable.set(self.position().unwrap_or_default());
        self.publish();
        Ok(())
    }

    /// Reads the marker, and records in it that a node may hold WAL for this archive.
    pub(super) async fn load_marker(&self) -> Result<Option<Marker>, Problem> {
        let location = &self.entry.settings.location;
        let key = location.key(MARKER_NAME);
        let Some(object) = self.objects.get(&key, None, MARKER_BYTES_MAX).await? else {
            return Ok(None);
        };
        let mut marker = Marker::decode(&object.bytes, location).map_err(Problem::Refused)?;
        if !std::mem::replace(&mut marker.is_streamed, true) {
            self.objects
                .put(&key, marker.encode().into(), Condition::Matches(&object.etag))
                .await?;
        }
        Ok(Some(marker))
    }

    /// An empty backlog at the end of the archive, if that has any segment.
    async fn continue_archive(&self, size: SegmentSize) -> Result<Option<Backlog>, Problem> {
        let prefix = self.entry.settings.location.key("");
        let listed = self.objects.list(&prefix).await?;
        let files = listed.iter().filter_map(|object| {
            Some((object.key.strip_prefix(&prefix)?.parse::<FileName>().ok()?, object.bytes))
        });
        let newest = Contents::new(size, files.clone().map(|(name, _)| name)).newest();
        Ok(files.filter(|(name, _)| Some(*name) == newest).find_map(|(name, length)| {
            let segment = name.segment()?;
            // A partial file of full length is padded, so its real end is unknown.
            let is_padded = name == FileName::Partial(segment) && length >= size.bytes();
            let length = if is_padded { 0 } else { length.min(size.bytes()) };
            Some(Backlog::new(segment.timeline, size.start(segment).after(length)))
        }))
    }

    async fn load_open_segment(
        &self,
        backlog: &mut Backlog,
        size: SegmentSize,
    ) -> Result<(), Problem> {
        let segment = backlog.open_segment(size);
        let length = backlog.archived.since(size.start(segment)) as usize;
        if length == 0 {
            return Ok(());
        }
        let stored = self.fetch_segment(segment, size).await?;
        let Some((name, object)) = stored.filter(|(_, it)| it.bytes.len() >= length) else {
            let location = &self.entry.settings.location;
            return Err(self.gap(&format!("{location}/{segment}.partial has been deleted or cut; put it back, which loses nothing")));
        };
        self.check_stored(name, &object.bytes).await?;
        backlog.note_archived(size, object.bytes.slice(..length));
        if name == FileName::Partial(segment) && backlog.holds(size.start(segment), &object.bytes) {
            *self.partial.lock().await = Some((segment, object.etag));
        }
        Ok(())
    }
}
