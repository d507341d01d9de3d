//! Converts reads of byte ranges to heat, using the mapper to attribute bytes to columns. A batch
//! of reads is first summed by partition number, so that names and ledger entries are looked up
//! once per partition rather than once per read.

use nilas_base::{ByteRange, HashMap};

use super::{DELETES, FieldHeat, WHOLE_FILE};
use crate::footer::{GUESS_BYTES_MAX, HEAD_BYTES, Part};
use crate::mapper::{FileFact, FileFormat, FileKind, Mapper, PartitionNumber, TableNumber};

/// The outcome of counting a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counted {
    Yes,
    /// The read is not of rows: it is of metadata, a footer, or an object that no table lists.
    NoData,
    /// Not counted, because the index has no footer for this Parquet file. See
    /// [`Tally::count_whole`].
    LacksFooter(FileFact),
}

/// The heat of a batch of reads.
pub struct Tally<'a> {
    index: &'a Mapper,
    sums: HashMap<(TableNumber, PartitionNumber), FieldHeat>,
}

impl<'a> Tally<'a> {
    pub fn new(index: &'a Mapper) -> Tally<'a> {
        Tally { index, sums: HashMap::default() }
    }

    /// Counts a client's read, unless it only looks for a footer.
    pub fn count(&mut self, bucket: &str, key: &str, range: ByteRange) -> Counted {
        match self.index.file(bucket.as_bytes(), key.as_bytes()) {
            Some(fact) if !self.seeks_footer((bucket, key), fact, range) => {
                self.count_bytes((bucket, key), fact, self.without_overshoot((bucket, key), range))
            }
            _ => Counted::NoData,
        }
    }

    /// Drops the last chunk of a read that covers several, if the read ends in that chunk's first
    /// half. The offset at which a client disconnected is known only roughly, and a client that
    /// does want the chunk reads the rest next.
    fn without_overshoot(&self, (bucket, key): (&str, &str), range: ByteRange) -> ByteRange {
        let overlaps = |range| self.index.range(bucket.as_bytes(), key.as_bytes(), range);
        let trimmed = || {
            let last = overlaps(range)?.skip(1).last()?;
            let same_length = ByteRange::new(range.end, range.end + last.bytes);
            let next = overlaps(same_length)?.next()?;
            let is_same_chunk = (next.row_group, next.column, next.part)
                == (last.row_group, last.column, last.part);
            (is_same_chunk && next.bytes == last.bytes)
                .then(|| ByteRange::new(range.start, range.end - last.bytes))
        };
        trimmed().unwrap_or(range)
    }

    /// Whether a read is a speculative read of a Parquet footer, whose client does not want the
    /// columns that it overlaps. Iceberg's Java reader also reads data up to the end of the file,
    /// but starts at a column chunk.
    fn seeks_footer(&self, (bucket, key): (&str, &str), fact: FileFact, range: ByteRange) -> bool {
        let chunk_at = |at: u64| {
            let mut found =
                self.index.range(bucket.as_bytes(), key.as_bytes(), ByteRange::new(at, at + 1))?;
            found.next().map(|it| (it.row_group, it.column))
        };
        fact.file.format == FileFormat::Parquet
            && range.start > HEAD_BYTES
            && range.end >= fact.file.bytes
            && range.len() <= GUESS_BYTES_MAX
            && chunk_at(range.start - 1) == chunk_at(range.start)
    }

    /// Counts a range of a listed file, whatever the purpose of the read.
    pub fn count_bytes(&mut self, name: (&str, &str), fact: FileFact, range: ByteRange) -> Counted {
        match (fact.file.kind, fact.file.format) {
            (FileKind::Data, FileFormat::Parquet) => {
                let overlaps = self.index.range(name.0.as_bytes(), name.1.as_bytes(), range);
                let Some(overlaps) = overlaps else { return Counted::LacksFooter(fact) };
                let chunks = overlaps.filter(|it| it.part == Part::Data);
                self.sum(fact)
                    .count(chunks.map(|it| (it.field_id.unwrap_or(WHOLE_FILE), it.bytes)));
            }
            (FileKind::Data, _) => self.count_whole(fact, range),
            (
                FileKind::PositionDeletes | FileKind::EqualityDeletes | FileKind::DeletionVector,
                _,
            ) => self.sum(fact).count([(DELETES, range.len())]),
            _ => return Counted::NoData,
        }
        Counted::Yes
    }

    /// Counts a read without attributing it to columns.
    pub fn count_whole(&mut self, fact: FileFact, range: ByteRange) {
        self.sum(fact).count([(WHOLE_FILE, range.len())]);
    }

    /// The sums, each with the names of its table and partition.
    pub fn sums(&self) -> impl Iterator<Item = (&'a str, &'a str, &FieldHeat)> {
        self.sums.iter().filter_map(|((table, partition), heat)| {
            Some((self.index.table(*table)?.0, self.index.partition(*partition)?.0, heat))
        })
    }

    fn sum(&mut self, fact: FileFact) -> &mut FieldHeat {
        self.sums.entry((fact.table, fact.file.partition)).or_default()
    }
}
