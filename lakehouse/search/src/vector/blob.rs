//! The Puffin blob `nilas-vamana-v1`, which docs/FORMATS.md specifies: a header, the files, each
//! node's rows and edges, and a checksum. The decoder checks every reference, and allocates only in
//! proportion to the blob's length.

use crc_fast::CrcAlgorithm;

use super::index::{File, Index, Location, NodeRows, Parameters};
use super::metric::{DIMENSION_MAX, Metric};
use super::row_set::RowSet;

const MAGIC: [u8; 8] = *b"NILASVAM";
const VERSION: u32 = 1;
/// The header and the checksum.
const FIXED_BYTES: usize = 60;
const TRUNCATED: DamagedIndex = DamagedIndex("it is shorter than its counts require");

/// Why a blob is not an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the vector index is damaged: {0}")]
pub struct DamagedIndex(&'static str);

impl Index {
    /// The type of the blob in a Puffin file's footer.
    pub const BLOB_TYPE: &str = "nilas-vamana-v1";

    /// The blob.
    pub fn encode(&self) -> Vec<u8> {
        let Parameters { metric, degree, build_list, alpha } = self.parameters;
        let file_bytes = |it: &File| 8 + it.path.len() + it.rows.div_ceil(64) as usize * 8;
        let mut blob = Vec::with_capacity(
            FIXED_BYTES
                + self.files.iter().map(file_bytes).sum::<usize>()
                + 12 * self.rows()
                + 4 * self.edges(),
        );
        blob.extend(MAGIC);
        let metric = match metric {
            Metric::Cosine => 0,
            Metric::Euclidean => 1,
        };
        put(&mut blob, &[VERSION, metric, degree, build_list, alpha.to_bits()]);
        put(&mut blob, &[self.dimension as u32, self.field_id.cast_unsigned()]);
        blob.extend(self.snapshot_id.to_le_bytes());
        let counts = [self.files.len(), self.nodes(), self.rows.duplicates.len()];
        put(&mut blob, &counts.map(|count| count as u32));

        let mut indexed: Vec<_> =
            self.files.iter().map(|file| RowSet::none(file.rows as usize)).collect();
        for Location { file, row } in self.rows.all() {
            indexed[file as usize].insert(row);
        }
        for (file, indexed) in self.files.iter().zip(indexed) {
            put(&mut blob, &[file.path.len() as u32]);
            blob.extend(file.path.as_bytes());
            put(&mut blob, &[file.rows]);
            blob.extend(indexed.words().iter().flat_map(|word| word.to_le_bytes()));
        }
        for (node, at) in (0..).zip(&self.rows.first) {
            put(&mut blob, &[at.file, at.row, self.neighbors(node).len() as u32]);
        }
        for (node, at) in &self.rows.duplicates {
            put(&mut blob, &[at.file, at.row, *node]);
        }
        put(&mut blob, &self.edges);
        let sum = checksum(&blob);
        put(&mut blob, &[sum]);
        blob
    }

    /// Gives each data file a new path, after its table was moved. Different paths must stay different.
    pub fn rename_files(&mut self, rename: &dyn Fn(&str) -> String) {
        let mut files: Vec<_> = std::mem::take(&mut self.files).into_iter().enumerate().collect();
        for (_, file) in &mut files {
            file.path = rename(&file.path);
        }
        files.sort_by(|left, right| left.1.path.cmp(&right.1.path));
        let mut numbers = vec![0_u32; files.len()];
        for (old_number, file) in files {
            numbers[old_number] = self.files.len() as u32;
            self.files.push(file);
        }
        let duplicates = self.rows.duplicates.iter_mut().map(|(_, at)| at);
        for at in self.rows.first.iter_mut().chain(duplicates) {
            at.file = numbers[at.file as usize];
        }
    }

    /// Reads a blob.
    pub fn decode(blob: &[u8]) -> Result<Index, DamagedIndex> {
        let (body, sum) = blob.split_last_chunk().ok_or(TRUNCATED)?;
        let mut reader = Reader(body);
        require(reader.array()? == MAGIC, "it does not start with NILASVAM")?;
        require(checksum(body) == u32::from_le_bytes(*sum), "its checksum does not match")?;
        require(reader.u32()? == VERSION, "its version is not 1")?;
        let parameters = reader.parameters()?;
        let dimension = reader.u32()? as usize;
        require((1..=DIMENSION_MAX).contains(&dimension), "its dimension is out of range")?;
        let field_id = reader.u32()?.cast_signed();
        let snapshot_id = i64::from_le_bytes(reader.array()?);
        let (files, nodes, duplicates) = (reader.u32()?, reader.u32()?, reader.u32()?);

        let (files, mut indexed) = reader.files(files)?;
        let (first, duplicates) = (reader.rows(nodes)?, reader.rows(duplicates)?);
        let mut offsets = Vec::with_capacity(first.len() + 1);
        offsets.push(0);
        for (node, (degree, _)) in first.clone().enumerate() {
            require(degree <= parameters.degree, "a node has too many edges")?;
            offsets.push(offsets[node] + degree as usize);
        }
        let rows =
            NodeRows { first: first.map(|it| it.1).collect(), duplicates: duplicates.collect() };
        let owners = || rows.duplicates.iter().map(|it| it.0);
        require(owners().is_sorted() && owners().all(|it| it < nodes), "a duplicate is misplaced")?;
        // A row that two nodes list could be returned twice.
        let is_listed_once = rows
            .all()
            .all(|at| indexed.get_mut(at.file as usize).is_some_and(|it| it.remove(at.row)));
        let is_complete = indexed.iter().all(|left| left.count() == 0);
        require(is_listed_once && is_complete, "the nodes' rows differ from the files' rows")?;

        let edges = reader.chunks(offsets[nodes as usize])?;
        let edges: Vec<u32> = edges.iter().map(|it| u32::from_le_bytes(*it)).collect();
        require(edges.iter().all(|it| *it < nodes), "an edge leads to no node")?;
        require(reader.0.is_empty(), "it is longer than its counts require")?;
        let index =
            Index { parameters, field_id, snapshot_id, dimension, files, rows, offsets, edges };
        Ok(index.with_reachable_rows())
    }
}

fn put(blob: &mut Vec<u8>, numbers: &[u32]) {
    blob.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
}

pub(super) fn checksum(bytes: &[u8]) -> u32 {
    crc_fast::checksum(CrcAlgorithm::Crc32Iscsi, bytes) as u32
}

fn require(holds: bool, otherwise: &'static str) -> Result<(), DamagedIndex> {
    if holds { Ok(()) } else { Err(DamagedIndex(otherwise)) }
}

/// The bytes that are not read yet.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn chunks<const N: usize>(&mut self, count: usize) -> Result<&'a [[u8; N]], DamagedIndex> {
        let bytes = self.0.split_off(..count.saturating_mul(N)).ok_or(TRUNCATED)?;
        Ok(bytes.as_chunks().0)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DamagedIndex> {
        Ok(self.chunks(1)?[0])
    }

    fn u32(&mut self) -> Result<u32, DamagedIndex> {
        self.array().map(u32::from_le_bytes)
    }

    fn parameters(&mut self) -> Result<Parameters, DamagedIndex> {
        let metric = match self.u32()? {
            0 => Metric::Cosine,
            1 => Metric::Euclidean,
            _ => return Err(DamagedIndex("its metric is unknown")),
        };
        let (degree, build_list, alpha) = (self.u32()?, self.u32()?, f32::from_bits(self.u32()?));
        let parameters = Parameters { metric, degree, build_list, alpha };
        require(parameters.check().is_ok(), "a parameter is out of range")?;
        Ok(parameters)
    }

    /// The files, and the indexed rows of each.
    fn files(&mut self, count: u32) -> Result<(Vec<File>, Vec<RowSet>), DamagedIndex> {
        let (mut files, mut indexed) = (Vec::<File>::new(), Vec::new());
        for _ in 0..count {
            let length = self.u32()? as usize;
            let path = str::from_utf8(self.chunks::<1>(length)?.as_flattened())
                .map_err(|_| DamagedIndex("a path is not UTF-8"))?;
            let is_next = files.last().is_none_or(|last| last.path.as_str() < path);
            require(is_next, "its files are not in order")?;
            let rows = self.u32()?;
            let words = self.chunks(rows.div_ceil(64) as usize)?;
            let words: Vec<u64> = words.iter().map(|it| u64::from_le_bytes(*it)).collect();
            let ends = rows % 64 == 0 || words.last().is_some_and(|it| it >> (rows % 64) == 0);
            require(ends, "a row is beyond the end of its file")?;
            indexed.push(RowSet::from_words(words));
            files.push(File { path: path.into(), rows, reachable: RowSet::none(rows as usize) });
        }
        Ok((files, indexed))
    }

    /// Rows, each with the number that is stored after it.
    fn rows(
        &mut self,
        count: u32,
    ) -> Result<impl ExactSizeIterator<Item = (u32, Location)> + Clone + use<'a>, DamagedIndex>
    {
        let records = self.chunks::<4>(3 * count as usize)?.as_chunks::<3>().0;
        Ok(records.iter().map(|record| {
            let [file, row, number] = record.map(u32::from_le_bytes);
            (number, Location { file, row })
        }))
    }
}
