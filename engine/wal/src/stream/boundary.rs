//! Recognises a server that has rewritten its timeline when the stream ends exactly at the end of a segment.
//! Elsewhere `receive` compares the open segment. Here that is empty, so the segment before it is compared instead.

use bytes::Bytes;
use nilas_net::postgres::{Host, Target};

use super::Stream;
use super::receive::REMOVED_CODES;
use crate::Problem;
use crate::name::{FileName, Lsn, Segment};
use crate::protocol::Reply;
use crate::session::{Session, Startup};

/// What a stream remembers about the server from one connection to the next.
#[derive(Default)]
pub(super) struct Suspicion {
    /// The position at which the server was found to have less or other WAL.
    diverged_at: Option<(u32, Lsn)>,
    /// The archived segment that it is compared with, so that repeated attempts do not download it again.
    segment: Option<(Segment, Bytes)>,
}

impl Stream {
    /// Whether the server is known to have other WAL before the stream's position. `is_behind` says that it has less.
    pub(super) async fn has_diverged(
        &self,
        session: &mut Session,
        suspicion: &mut Suspicion,
        is_behind: bool,
    ) -> Result<bool, Problem> {
        let (timeline, end, size) = self.with_backlog(|it, size| (it.timeline, it.end, size));
        if end != size.round_down(end) || end == Lsn(0) {
            return Ok(is_behind);
        }
        let is_same = if is_behind {
            Some(false)
        } else if self.slot_position(session).await? == Some(end) {
            // Only a server that has sent all this WAL has received a report of its end.
            Some(true)
        } else {
            self.compare(&session.peer, size.segment(timeline, Lsn(end.0 - 1)), suspicion).await?
        };
        if is_same.unwrap_or(suspicion.diverged_at != Some((timeline, end))) {
            *suspicion = Suspicion::default();
            return Ok(false);
        }
        suspicion.diverged_at = Some((timeline, end));
        Ok(true)
    }

    pub(super) async fn slot_position(
        &self,
        session: &mut Session,
    ) -> Result<Option<Lsn>, Problem> {
        let command = format!("READ_REPLICATION_SLOT \"{}\"", self.entry.settings.slot);
        Ok(session.query(&command).await?.optional(1))
    }

    /// Whether the server and the archive agree on a segment; `None` if the server lacks it.
    async fn compare(
        &self,
        peer: &Host,
        segment: Segment,
        suspicion: &mut Suspicion,
    ) -> Result<Option<bool>, Problem> {
        let size = self.with_backlog(|_, size| size);
        if suspicion.segment.as_ref().is_none_or(|(known, _)| *known != segment) {
            self.flush().await?;
            let stored = self.fetch_segment(segment, size).await?;
            let complete = stored.filter(|(name, _)| *name == FileName::Segment(segment));
            suspicion.segment = complete.map(|(_, object)| (segment, object.bytes));
        }
        // The stream begins after this segment, so it has nothing from which the server could differ.
        let Some((_, content)) = &suspicion.segment else { return Ok(Some(true)) };
        let connector = &self.entry.settings.connector;
        let mut session = connector.open(&self.reactor, peer, Target::Any, Startup::CHECK).await?;
        let (start, timeline) = (size.start(segment), segment.timeline);
        session.send(&format!("START_REPLICATION PHYSICAL {start} TIMELINE {timeline}")).await?;
        let mut rest = &content[..];
        while !rest.is_empty() {
            match session.connection.next().await? {
                Reply::Wal { bytes, .. } => {
                    match rest.strip_prefix(&bytes[..bytes.len().min(rest.len())]) {
                        Some(following) => rest = following,
                        None => return Ok(Some(false)),
                    }
                }
                Reply::Error(error) if REMOVED_CODES.contains(&error.code.as_str()) => {
                    return Ok(None);
                }
                Reply::Error(error) => return Err(error.into()),
                _ => {}
            }
        }
        Ok(Some(true))
    }
}
