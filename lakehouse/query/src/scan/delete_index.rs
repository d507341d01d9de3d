//! Finds the delete files of a data file, by the scan planning rules of the Iceberg specification.
//! Position deletes apply to data of their own commit too; equality deletes only to older data.

use iceberg::metadata_columns::RESERVED_FIELD_ID_DELETE_FILE_PATH;
use iceberg::spec::{
    DataContentType, DataFile, DataFileFormat, Literal, PrimitiveLiteral, PrimitiveType,
    TableMetadata,
};
use nilas_base::HashMap;

use super::plan::LiveFile;
use super::pruning::bounds;

/// A spec ID and a partition tuple.
type Partition = (i32, Vec<Option<Literal>>);

/// The delete files of a snapshot. Each list is sorted by sequence number.
#[derive(Default)]
pub(super) struct DeleteIndex {
    /// Position deletes and deletion vectors of a single data file.
    by_location: HashMap<String, Vec<LiveFile>>,
    by_partition: HashMap<Partition, Vec<LiveFile>>,
    /// Equality deletes that were written without partitioning.
    global: Vec<LiveFile>,
}

impl DeleteIndex {
    pub(crate) fn new(metadata: &TableMetadata, mut files: Vec<LiveFile>) -> Self {
        files.sort_by_key(LiveFile::sequence_number);
        let mut index = Self::default();
        for live in files {
            let file = live.entry.data_file();
            let spec = metadata.partition_spec_by_id(live.spec_id);
            let list = if file.content_type() == DataContentType::EqualityDeletes {
                match spec.is_some_and(|spec| spec.is_unpartitioned()) {
                    true => &mut index.global,
                    false => index.by_partition.entry(partition(&live)).or_default(),
                }
            } else if let Some(location) = only_data_file(file) {
                index.by_location.entry(location).or_default()
            } else {
                index.by_partition.entry(partition(&live)).or_default()
            };
            list.push(live);
        }
        index
    }

    pub(crate) fn deletes_of(&self, data: &LiveFile) -> Vec<LiveFile> {
        let location = data.entry.file_path();
        let of_partition = match self.by_partition.is_empty() {
            true => None,
            false => self.by_partition.get(&partition(data)),
        };
        let lists = [self.by_location.get(location), of_partition, Some(&self.global)];
        let candidates = lists.into_iter().flatten().flat_map(|list| {
            &list[list.partition_point(|file| file.sequence_number() < data.sequence_number())..]
        });
        let applies = |delete: &&LiveFile| match delete.entry.content_type() {
            DataContentType::EqualityDeletes => delete.sequence_number() > data.sequence_number(),
            _ => {
                let (lower, upper) = location_bounds(delete.entry.data_file());
                lower.is_none_or(|lower| lower <= location)
                    && upper.is_none_or(|upper| location <= upper)
            }
        };
        let mut deletes: Vec<_> = candidates.filter(applies).cloned().collect();
        // A deletion vector includes all earlier position deletes of its data file.
        let is_vector = |file: &LiveFile| file.entry.file_format() == DataFileFormat::Puffin;
        if deletes.iter().any(is_vector) {
            deletes.retain(|file| {
                is_vector(file) || file.entry.content_type() == DataContentType::EqualityDeletes
            });
        }
        deletes
    }
}

/// Equal for the same partition before and after a type promotion. Floats compare by their bits.
fn partition(file: &LiveFile) -> Partition {
    let float =
        |value: f64| Literal::long(if value.is_nan() { -1 } else { value.to_bits() as i64 });
    let values = file.entry.data_file().partition().iter().map(|value| {
        Some(match value? {
            Literal::Primitive(PrimitiveLiteral::Int(value)) => Literal::long(*value),
            Literal::Primitive(PrimitiveLiteral::Float(value)) => float(value.0.into()),
            Literal::Primitive(PrimitiveLiteral::Double(value)) => float(value.0),
            other => other.clone(),
        })
    });
    (file.spec_id, values.collect())
}

fn only_data_file(file: &DataFile) -> Option<String> {
    file.referenced_data_file().or_else(|| match location_bounds(file) {
        (Some(lower), Some(upper)) if lower == upper => Some(lower.to_owned()),
        _ => None,
    })
}

fn location_bounds(file: &DataFile) -> (Option<&str>, Option<&str>) {
    let (lower, upper) = bounds(file, RESERVED_FIELD_ID_DELETE_FILE_PATH, &PrimitiveType::String);
    let [lower, upper] = [lower, upper].map(|bound| match bound?.literal() {
        PrimitiveLiteral::String(location) => Some(location.as_str()),
        _ => None,
    });
    (lower, upper)
}
