//! The data directory of the server that runs `restore`: its system, the kind of its recovery, and the WAL that it has.
//! Postgres runs the command there. Nothing in it is changed, and a file that cannot be read counts as absent.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use nilas_wal::archive::{Marker, SEGMENT_HEADER_BYTES};
use nilas_wal::history::History;
use nilas_wal::name::{FileName, Lsn, Segment, SegmentSize};
use nilas_wal::records::{Extent, Reader};

use super::super::file::SegmentFile;
use super::super::recover::{CHECKED_NOTE, SETTINGS_FILE_NAME};

pub(super) struct Server {
    folder: PathBuf,
    pub(super) system_identifier: u64,
}

/// A file in `pg_wal` that has WAL of its segment.
pub(super) struct LocalSegment {
    pub(super) content: Vec<u8>,
    pub(super) extent: Extent,
    /// The end of the last record whose checksum could be checked.
    pub(super) checked_bytes: usize,
}

impl Server {
    /// The data directory whose `pg_wal` has `target`, or else the current directory if that is one.
    pub(super) fn find(target: &Path) -> Option<Server> {
        let owner = target.parent().filter(|it| it.ends_with("pg_wal")).and_then(Path::parent);
        owner.into_iter().chain([Path::new("")]).find_map(|folder| {
            let identifier = read_start(&folder.join("global/pg_control"))?;
            let system_identifier = u64::from_ne_bytes(identifier);
            Some(Server { folder: folder.to_owned(), system_identifier })
        })
    }

    /// Postgres removes the signal files just before a recovery ends.
    pub(super) fn is_recovering(&self) -> bool {
        self.is_standby() || self.folder.join("recovery.signal").exists()
    }

    pub(super) fn is_standby(&self) -> bool {
        self.folder.join("standby.signal").exists()
    }

    /// A standby that was streaming removes the file before it turns to the archive.
    pub(super) fn is_promotion_requested(&self) -> bool {
        self.is_standby() && self.folder.join("promote").exists()
    }

    /// Whether the recovery goes on just as well if the archive does not give a file.
    pub(super) fn can_do_without(&self, name: FileName) -> bool {
        match name {
            FileName::Segment(segment) => self.has_finished(segment),
            FileName::History(timeline) => timeline == 1 || self.history(timeline).is_some(),
            FileName::Partial(_) | FileName::Backup(..) => false,
        }
    }

    fn has_finished(&self, segment: Segment) -> bool {
        self.segment(segment).is_some_and(|LocalSegment { extent, .. }| {
            // Only the next file shows that the last page was written to its end.
            let has_next = || {
                self.segment_size(segment)
                    .is_some_and(|it| self.segment_size(it.next(segment)).is_some())
            };
            extent.is_finished() && (!extent.has_crossing_record() || has_next())
        })
    }

    pub(super) fn segment(&self, segment: Segment) -> Option<LocalSegment> {
        let size = self.segment_size(segment)?;
        let content = std::fs::read(self.path(FileName::Segment(segment))).ok()?;
        let mut checked_bytes = 0;
        let extent = Reader::default().read(segment, size, &content, |record| {
            checked_bytes = record.end.since(size.start(segment)) as usize;
        });
        Some(LocalSegment { content, extent, checked_bytes })
    }

    /// `None` also for a recycled file, which still has the header of another segment.
    fn segment_size(&self, segment: Segment) -> Option<SegmentSize> {
        let path = self.path(FileName::Segment(segment));
        let header: [u8; SEGMENT_HEADER_BYTES] = read_start(&path)?;
        let system = Marker::of_segment(segment, &header, path.metadata().ok()?.len()).ok()?;
        (system.system_identifier == self.system_identifier.to_string())
            .then_some(system.segment_bytes)
    }

    pub(super) fn history(&self, timeline: u32) -> Option<History> {
        History::parse(timeline, &std::fs::read(self.path(FileName::History(timeline))).ok()?)
    }

    /// The newest timeline that the server knows, and the offset at which that leaves this segment's, if it does so here.
    pub(super) fn fork_within(&self, segment: Segment, size: SegmentSize) -> Option<(u32, usize)> {
        let entries = std::fs::read_dir(self.folder.join("pg_wal")).ok()?.flatten();
        let timelines = entries.filter_map(|entry| match entry.file_name().to_str()?.parse() {
            Ok(FileName::History(timeline)) => Some(timeline),
            _ => None,
        });
        let newest = timelines.max()?;
        let fork = self.history(newest)?.end_of(segment.timeline)?;
        let is_here = size.segment(segment.timeline, fork) == segment;
        is_here.then(|| (newest, fork.since(size.start(segment)) as usize))
    }

    /// Another server's tablespace that this file would overwrite. `recover` has checked the WAL that there was then, but
    /// without a target the recovery also gets what the primary has written since.
    pub(super) fn foreign_tablespace(
        &self,
        segment: Segment,
        found: &SegmentFile,
    ) -> Option<PathBuf> {
        let settings = std::fs::read_to_string(self.folder.join(SETTINGS_FILE_NAME)).ok()?;
        let checked: Lsn =
            settings.lines().find_map(|it| it.strip_prefix(CHECKED_NOTE))?.parse().ok()?;
        let mut reader = Reader::default();
        reader.read(segment, found.size, &found.file.content, |_| {});
        let entries = |folder: &Path| std::fs::read_dir(folder).into_iter().flatten().flatten();
        let links = entries(&self.folder.join("pg_tblspc"));
        let own: Vec<PathBuf> = links.filter_map(|it| it.path().canonicalize().ok()).collect();
        let is_foreign = |path: &PathBuf| {
            entries(path).any(|it| it.file_name().to_string_lossy().starts_with("PG_"))
                && !path.canonicalize().is_ok_and(|path| own.contains(&path))
        };
        let created = reader.created_tablespaces().iter().filter(|(start, _)| *start >= checked);
        created.map(|(_, path)| path.clone()).find(is_foreign)
    }

    fn path(&self, name: FileName) -> PathBuf {
        self.folder.join("pg_wal").join(name.to_string())
    }
}

fn read_start<const N: usize>(path: &Path) -> Option<[u8; N]> {
    let mut start = [0; N];
    File::open(path).and_then(|mut file| file.read_exact(&mut start)).ok().map(|()| start)
}
