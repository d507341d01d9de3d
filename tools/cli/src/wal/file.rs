//! Reads one file of an archive and checks it: against its checksum, and a segment also by its pages and records.
//! Whether a file that ends early is the end of the WAL is for `index` to say.

use nilas_wal::archive::{CHECKSUM_BYTES_MAX, Checksum, Marker, checksum_name, unseal};
use nilas_wal::name::{FileName, Segment, SegmentSize};
use nilas_wal::records::{Extent, Reader, Stop, is_zero};

use super::bucket::{Archive, FILE_BYTES_MAX, Source};
use crate::exit::Failure;

/// What an archive has under a name.
pub(super) enum Stored<T> {
    Absent,
    /// Only its checksum is left.
    Lost,
    Present(T),
}

pub(super) struct File {
    pub(super) content: Vec<u8>,
    pub(super) has_checksum: bool,
    /// What is wrong with it.
    pub(super) damage: Option<String>,
}

/// A complete or a partial segment.
pub(super) struct SegmentFile {
    pub(super) name: FileName,
    pub(super) file: File,
    pub(super) size: SegmentSize,
    pub(super) extent: Extent,
    /// The system that wrote it, unless its header is damaged.
    pub(super) system: Option<Marker>,
}

impl Archive {
    pub(super) async fn load(
        &self,
        name: FileName,
        source: Source,
    ) -> Result<Stored<File>, Failure> {
        let checksum = self.read(checksum_name(name), source, CHECKSUM_BYTES_MAX);
        let content = self.read(name, source, FILE_BYTES_MAX);
        let (checksum, content) = match source {
            Source::Cache => tokio::try_join!(checksum, content)?,
            // The checksum is written last, so in this order the file has at least what it covers.
            Source::Origin => (checksum.await?, content.await?),
        };
        let Some(content) = content else {
            return Ok(if checksum.is_some() { Stored::Lost } else { Stored::Absent });
        };
        let damage = checksum.as_ref().and_then(|object| match unseal::<Checksum>(object) {
            Ok(checksum) => checksum.check_file(name, &content).err(),
            Err(cause) => Some(format!(
                "{} {cause}, and without that only its records are checked",
                checksum_name(name)
            )),
        });
        Ok(Stored::Present(File { content, has_checksum: checksum.is_some(), damage }))
    }

    /// `name` is a segment or a partial one.
    pub(super) async fn load_segment(
        &self,
        name: FileName,
        size: SegmentSize,
        source: Source,
    ) -> Result<Stored<SegmentFile>, Failure> {
        Ok(match self.load(name, source).await? {
            Stored::Absent => Stored::Absent,
            Stored::Lost => Stored::Lost,
            Stored::Present(file) => Stored::Present(self.check(name, file, size, source).await?),
        })
    }

    /// A segment if it is complete and sound, as nearly all are. Once it is cached, the origin sends none of its bytes.
    pub(super) async fn load_cached(
        &self,
        segment: Segment,
    ) -> Result<Option<SegmentFile>, Failure> {
        let name = FileName::Segment(segment);
        let Stored::Present(file) = self.load(name, Source::Cache).await? else { return Ok(None) };
        let Ok(size) = SegmentSize::try_from(file.content.len() as u64) else { return Ok(None) };
        let found = self.check(name, file, size, Source::Cache).await?;
        Ok(Some(found).filter(|it| it.file.damage.is_none() && it.extent.is_finished()))
    }

    async fn check(
        &self,
        name: FileName,
        mut file: File,
        size: SegmentSize,
        source: Source,
    ) -> Result<SegmentFile, Failure> {
        let segment = name.segment().expect("it is the name of a segment");
        let mut reader = Reader::default();
        let extent = reader.read(segment, size, &file.content, |_| {});
        let system = Marker::of_segment(segment, &file.content, size.bytes());
        if file.damage.is_none() {
            file.damage = length_damage(name, &file, size)
                .or_else(|| system.clone().err())
                .or_else(|| record_damage(name, &file, size, extent));
        }
        if file.damage.is_none() && !file.has_checksum && extent.has_crossing_record() {
            file.damage = self.crossing_damage(reader, segment, size, source).await?;
        }
        Ok(SegmentFile { name, file, size, extent, system: system.ok() })
    }

    /// Checks the record that `reader` has begun in a segment, as far as the archive has the rest of it.
    async fn crossing_damage(
        &self,
        mut reader: Reader,
        mut segment: Segment,
        size: SegmentSize,
        source: Source,
    ) -> Result<Option<String>, Failure> {
        loop {
            segment = size.next(segment);
            let mut content = self.read(segment, source, FILE_BYTES_MAX).await?;
            if content.is_none() {
                let partial = FileName::Partial(segment);
                content = self.read(partial, Source::Origin, FILE_BYTES_MAX).await?;
            }
            let Some(content) = content else { return Ok(None) };
            let extent = reader.read(segment, size, &content, |_| {});
            // Damage that shows in the next file alone is reported for that file.
            if extent.records_end == 0 && Extent::of(segment, size, &content) != extent {
                return Ok(Some(format!(
                    "its last record, which continues in {segment}, is invalid"
                )));
            }
            if extent.records_end > 0 || !extent.is_finished() {
                return Ok(None);
            }
        }
    }

    pub(super) fn damage_message(&self, name: FileName, cause: &str) -> String {
        format!("{}/{name} is damaged: {cause}; put a good copy there", self.location)
    }

    pub(super) fn gap_message(&self, name: FileName) -> String {
        format!(
            "{} has a gap: {name} is missing or incomplete, but later WAL exists or has existed; \
             put the file back",
            self.location
        )
    }
}

fn length_damage(name: FileName, file: &File, size: SegmentSize) -> Option<String> {
    let (bytes, expected) = (file.content.len() as u64, size.bytes());
    let is_wrong = bytes > expected || (bytes < expected && matches!(name, FileName::Segment(_)));
    is_wrong.then(|| format!("it has {bytes} bytes instead of {expected}"))
}

fn record_damage(name: FileName, file: &File, size: SegmentSize, extent: Extent) -> Option<String> {
    // Postgres leaves anything behind the WAL of an unfinished segment. A stream stores only the WAL.
    let is_padded = file.content.len() as u64 == size.bytes();
    let is_unchecked = !file.has_checksum && matches!(name, FileName::Segment(_));
    let is_damaged = match extent.stop {
        Stop::Full | Stop::Cut => false,
        Stop::Switch => is_unchecked && !is_zero(&file.content[extent.records_end..]),
        Stop::Unwritten => !is_padded,
        Stop::Invalid => !is_padded || is_unchecked,
        _ => true,
    };
    let start = size.start(name.segment()?);
    is_damaged
        .then(|| format!("its WAL is invalid after {}", start.after(extent.records_end as u64)))
}
