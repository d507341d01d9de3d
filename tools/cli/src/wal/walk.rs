//! Reads the records of an archive in the order in which a recovery would, across the forks of one history.
//! A backup checks its own WAL this way, and `recover` finds its target. Both leave the segments in the cache.

use std::ops::ControlFlow;

use futures_util::{StreamExt, stream};
use nilas_wal::history::History;
use nilas_wal::name::{FileName, Lsn, Segment};
use nilas_wal::records::{Reader, Record};

use super::index::{Index, Lookup};
use crate::exit::Failure;

/// Segments that are downloaded at once.
const SEGMENTS_AHEAD: usize = 4;

/// Why a walk has ended.
pub(super) enum Ending {
    /// The visitor has ended it.
    Found,
    /// The WAL ends.
    End,
    /// WAL is missing or damaged.
    Defect(String),
}

/// One history, to be read from a position on.
pub(super) struct Walk<'a> {
    pub(super) index: &'a Index<'a>,
    pub(super) history: &'a History,
    pub(super) from: Lsn,
    /// Whether the valid beginning of a damaged file is read too.
    pub(super) reads_damaged_files: bool,
}

impl Walk<'_> {
    pub(super) async fn run(
        &self,
        visit: impl FnMut(Record) -> ControlFlow<()>,
    ) -> Result<Ending, Failure> {
        self.run_with(&mut Reader::default(), visit).await
    }

    /// `reader` is a new one. It reads whole segments, so it also sees records that are not visited.
    pub(super) async fn run_with(
        &self,
        reader: &mut Reader,
        mut visit: impl FnMut(Record) -> ControlFlow<()>,
    ) -> Result<Ending, Failure> {
        let size = self.index.size;
        let starts = (size.round_down(self.from).0..).step_by(size.bytes() as usize).map(Lsn);
        // The file of the last timeline in a segment has the WAL of the earlier ones too.
        let segment = |start: Lsn| {
            size.segment(self.history.timeline_at(start.after(size.bytes() - 1)), start)
        };
        let find = |segment| async move { (segment, self.find(segment).await) };
        let mut lookups = stream::iter(starts.map(segment)).map(find).buffered(SEGMENTS_AHEAD);
        while let Some((segment, lookup)) = lookups.next().await {
            let Lookup { found, defect } = lookup?;
            let found = found.filter(|it| it.file.damage.is_none() || self.reads_damaged_files);
            let Some(found) = found else { return Ok(defect.map_or(Ending::End, Ending::Defect)) };
            let mut flow = ControlFlow::Continue(());
            let extent = reader.read(segment, size, &found.file.content, |record| {
                if flow.is_continue() && record.start >= self.from {
                    flow = visit(record);
                }
            });
            if flow.is_break() {
                return Ok(Ending::Found);
            }
            if extent.end < found.extent.end {
                let (name, cause) =
                    (FileName::Segment(segment), "it does not continue the WAL before it");
                return Ok(Ending::Defect(self.index.archive.damage_message(name, cause)));
            }
            if !extent.is_finished() {
                return Ok(defect.map_or(Ending::End, Ending::Defect));
            }
        }
        Ok(Ending::End)
    }

    async fn find(&self, segment: Segment) -> Result<Lookup, Failure> {
        match self.index.archive.load_cached(segment).await? {
            Some(found) => Ok(Lookup { found: Some(found), defect: None }),
            None => self.index.find(segment).await,
        }
    }
}
