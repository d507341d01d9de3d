//! From reads of byte ranges to heat: the mapper says whose the bytes are. A batch of reads is summed by partition
//! number first, so that the ledger and its names are looked at once a partition, not once a read.

use nilas_base::{ByteRange, HashMap};

use super::{DELETES, FieldHeat, WHOLE_FILE};
use crate::footer::Part;
use crate::mapper::{FileFact, FileFormat, FileKind, Mapper, PartitionNumber, TableNumber};

/// What became of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counted {
    /// It is heat now.
    Yes,
    /// It is no read of rows: metadata, a footer, or an object that no table lists.
    NoData,
    /// Not yet: the index has no footer of this Parquet file. See [`Tally::count_whole`].
    LacksFooter(FileFact),
}

/// The heat of a batch of reads.
pub struct Tally<'a> {
    index: &'a Mapper,
    sums: HashMap<(TableNumber, PartitionNumber), FieldHeat>,
}

impl<'a> Tally<'a> {
    /// An empty one.
    pub fn new(index: &'a Mapper) -> Tally<'a> {
        Tally { index, sums: HashMap::default() }
    }

    /// Counts a client's read. One that ends where a Parquet file ends and is not all of it looks for the footer:
    /// the columns that it overlaps were not wanted.
    pub fn count(&mut self, bucket: &str, key: &str, range: ByteRange) -> Counted {
        let Some(fact) = self.index.file(bucket.as_bytes(), key.as_bytes()) else {
            return Counted::NoData;
        };
        let is_suffix = range.start > 0 && range.end >= fact.file.bytes;
        match fact.file.format {
            FileFormat::Parquet if is_suffix => Counted::NoData,
            _ => self.count_bytes((bucket, key), fact, range),
        }
    }

    /// Counts a range of a listed file, whatever it was read for.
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

    /// Counts a read without telling columns apart.
    pub fn count_whole(&mut self, fact: FileFact, range: ByteRange) {
        self.sum(fact).count([(WHOLE_FILE, range.len())]);
    }

    /// The sums, each with the names that the index has for its table and its partition.
    pub fn sums(&self) -> impl Iterator<Item = (&'a str, &'a str, &FieldHeat)> {
        self.sums.iter().filter_map(|((table, partition), heat)| {
            Some((self.index.table(*table)?.0, self.index.partition(*partition)?.0, heat))
        })
    }

    fn sum(&mut self, fact: FileFact) -> &mut FieldHeat {
        self.sums.entry((fact.table, fact.file.partition)).or_default()
    }
}
