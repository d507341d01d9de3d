//! The vectors of one data file as codes in memory, with their floats in a file that the caller provides.
//! That file holds every row as little-endian floats. Their checksums stay in memory.

use std::io::{self, Write};

use nilas_base::MIB;

use super::batch::LINE_BYTES;
use super::blob::checksum;
use super::code::{Encoder, QueryCode, Scale};
use super::metric::Metric;
use super::row_set::RowSet;
use super::vectors::Vectors;

/// With fewer components, a row takes less memory than its edges do.
const DIMENSION_MIN: usize = 64;
/// Fewer floats are not worth a file.
const FLOAT_BYTES_MIN: u64 = MIB;

type ReadAt = dyn Fn(&mut [u8], u64) -> io::Result<()> + Send + Sync;

/// One column of one data file, for one metric, in about a quarter of the memory of [`Vectors`].
pub struct Quantized {
    pub(super) metric: Metric,
    pub(super) dimension: usize,
    /// The rows that have a distance under `metric`.
    pub(super) usable: RowSet,
    /// Made from the first batch that has a usable row.
    encoder: Option<Encoder>,
    /// `padding` zeros that align the first row with a cache line, then the rows.
    codes: Vec<i8>,
    padding: usize,
    scales: Vec<Scale>,
    checksums: Vec<u32>,
    read_at: Box<ReadAt>,
}

impl Quantized {
    /// Whether a column of this size should be quantised.
    pub fn is_worthwhile(dimension: usize, rows: usize) -> bool {
        dimension >= DIMENSION_MIN && Quantized::file_bytes(dimension, rows) >= FLOAT_BYTES_MIN
    }

    /// What [`append`](Self::append) writes for this many rows.
    pub fn file_bytes(dimension: usize, rows: usize) -> u64 {
        (rows as u64).saturating_mul(4 * dimension as u64)
    }

    /// An empty column with space for `rows` vectors. `read_at` fills a buffer from a byte offset in
    /// what [`append`](Self::append) has written.
    pub fn with_capacity(
        metric: Metric,
        dimension: usize,
        rows: usize,
        read_at: impl Fn(&mut [u8], u64) -> io::Result<()> + Send + Sync + 'static,
    ) -> Quantized {
        let mut codes: Vec<i8> = Vec::with_capacity(rows * dimension + LINE_BYTES);
        let padding = codes.as_ptr().align_offset(LINE_BYTES) % LINE_BYTES;
        codes.resize(padding, 0);
        Quantized {
            metric,
            dimension,
            usable: RowSet::none(rows),
            encoder: None,
            codes,
            padding,
            scales: Vec::with_capacity(rows),
            checksums: Vec::with_capacity(rows),
            read_at: Box::new(read_at),
        }
    }

    /// Appends the rows of `batch`, and writes their floats to `file`. If that fails, the column must
    /// be discarded.
    ///
    /// # Panics
    /// If `batch` has another dimension, or there would be over 2³² rows.
    pub fn append(&mut self, batch: &Vectors, file: &mut dyn Write) -> io::Result<()> {
        assert_eq!(batch.dimension(), self.dimension);
        let usable = batch.usable(self.metric, self.dimension, None);
        if self.encoder.is_none() {
            let sample: Vec<_> = usable.iter().map(|row| batch.point(row).values).collect();
            self.encoder = Encoder::new(self.metric, &sample);
        }
        let mut floats = Vec::with_capacity(batch.len() * self.dimension);
        for row in 0..batch.len() as u32 {
            let position = u32::try_from(self.len()).expect("a file has fewer than 2^32 rows");
            let (vector, start) = (batch.point(row).values, self.codes.len());
            self.codes.resize(start + self.dimension, 0);
            let mut scale = Scale::default();
            if let Some(encoder) = self.encoder.as_ref().filter(|_| usable.contains(row)) {
                scale = encoder.encode(vector, &mut self.codes[start..]);
                self.usable.insert(position);
            }
            self.scales.push(scale);
            floats.extend(vector.iter().map(|component| component.to_le_bytes()));
            self.checksums.push(checksum(floats[floats.len() - self.dimension..].as_flattened()));
        }
        file.write_all(floats.as_flattened())
    }

    pub(super) fn len(&self) -> usize {
        self.scales.len()
    }

    pub(super) fn bytes(&self) -> usize {
        size_of::<Quantized>()
            + self.dimension * size_of::<f64>()
            + self.codes.capacity()
            + self.scales.capacity() * size_of::<Scale>()
            + self.checksums.capacity() * size_of::<u32>()
            + self.usable.bytes()
    }

    /// `None` if no row can be compared with the query.
    pub(super) fn encode_query(&self, query: &[f32]) -> Option<QueryCode> {
        let encoder = self.encoder.as_ref().filter(|_| query.len() == self.dimension)?;
        Some(encoder.encode_query(query))
    }

    #[inline]
    pub(super) fn code(&self, row: u32) -> (&[i8], &Scale) {
        let start = self.padding + row as usize * self.dimension;
        (&self.codes[start..start + self.dimension], &self.scales[row as usize])
    }

    /// Reads a row's floats from the file.
    pub(super) fn read(&self, row: u32) -> io::Result<Vec<f32>> {
        let mut floats = vec![[0; 4]; self.dimension];
        let offset = Quantized::file_bytes(self.dimension, row as usize);
        (self.read_at)(floats.as_flattened_mut(), offset)?;
        if checksum(floats.as_flattened()) != self.checksums[row as usize] {
            let reason = format!("the checksum of row {row} does not match");
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        Ok(floats.into_iter().map(f32::from_le_bytes).collect())
    }
}
