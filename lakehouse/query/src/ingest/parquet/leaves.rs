//! What the type of a primitive Parquet column does not tell: whether its times need nanoseconds,
//! and whether its unsigned numbers exceed a `bigint`.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::parquet::basic::{LogicalType, Type};
use datafusion::parquet::column::reader::ColumnReaderImpl;
use datafusion::parquet::data_type::{DataType as PhysicalType, Int64Type, Int96, Int96Type};
use datafusion::parquet::file::metadata::ParquetMetaData;
use datafusion::parquet::file::serialized_reader::SerializedPageReader;
use datafusion::parquet::file::statistics::Statistics;

use super::chunks::Chunks;
use crate::error::Result;
use crate::ingest::input::Input;
use crate::ingest::upload::Stop;
use crate::ingest::{invalid, shown};

const STEP_ROWS: usize = 8192;

/// One primitive column.
#[derive(Clone, Copy, Default)]
pub(crate) struct Leaf {
    pub is_int96: bool,
    pub is_uuid: bool,
    /// Its times have, or may have, digits beyond microseconds.
    pub has_nanoseconds: bool,
    /// It is unsigned, and may have numbers of 64 bits.
    pub exceeds_long: bool,
}

/// Examines the columns of one file.
pub(crate) struct Examiner<'a> {
    pub input: &'a Input,
    pub footer: &'a ParquetMetaData,
    /// Whether to read times that are declared as nanoseconds, to see if microseconds would do.
    pub reads_nanoseconds: bool,
    pub stop: &'a Stop,
}

impl Examiner<'_> {
    /// The column at `index`, which the decoder takes for `data_type`.
    pub(crate) fn leaf(&self, index: usize, data_type: &DataType) -> Result<Leaf> {
        let column = self.footer.file_metadata().schema_descr().column(index);
        let mut leaf = Leaf {
            is_int96: column.physical_type() == Type::INT96,
            is_uuid: column.logical_type_ref() == Some(&LogicalType::Uuid),
            ..Leaf::default()
        };
        match data_type {
            _ if leaf.is_int96 => leaf.has_nanoseconds = self.int96_has_nanoseconds(index)?,
            DataType::Timestamp(TimeUnit::Nanosecond, _)
            | DataType::Time64(TimeUnit::Nanosecond) => {
                leaf.has_nanoseconds = !self.reads_nanoseconds
                    || self.any::<Int64Type>(index, |value| value % 1000 != 0)?;
            }
            DataType::UInt64 => leaf.exceeds_long = !self.fits_long(index),
            _ => {}
        }
        Ok(leaf)
    }

    /// The decoder would silently cut INT96 to microseconds, or wrap nanoseconds around after 2262.
    fn int96_has_nanoseconds(&self, index: usize) -> Result<bool> {
        let is_fine = |value: &Int96| value.to_nanos() != value.to_micros().wrapping_mul(1000);
        if !self.any::<Int96Type>(index, is_fine)? {
            return Ok(false);
        }
        let is_far = |value: &Int96| value.to_micros().unsigned_abs() >= i64::MAX as u64 / 1000;
        if !self.any::<Int96Type>(index, is_far)? {
            return Ok(true);
        }
        let name = self.footer.file_metadata().schema_descr().column(index).path().string();
        Err(invalid(format!(
            "the INT96 timestamps of {} have both nanoseconds and years outside 1677 to 2262, which \
             no column can hold; write the file with timestamps in microseconds",
            shown(&name)
        )))
    }

    /// A number of 64 bits is negative in the statistics, whichever order the writer has used.
    fn fits_long(&self, index: usize) -> bool {
        self.footer.row_groups().iter().all(|group| match group.column(index).statistics() {
            Some(Statistics::Int64(bounds)) => {
                [bounds.min_opt(), bounds.max_opt()].into_iter().all(|bound| bound >= Some(&0))
            }
            _ => false,
        })
    }

    fn any<T: PhysicalType>(&self, index: usize, test: impl Fn(&T::T) -> bool) -> Result<bool> {
        for group in self.footer.row_groups().iter().filter(|group| group.num_rows() > 0) {
            let (chunk, rows) = (group.column(index), group.num_rows() as usize);
            let chunks = Arc::new(Chunks::new(self.input, [chunk].into_iter()));
            let pages =
                chunks.decoded(|| SerializedPageReader::new(chunks.clone(), chunk, rows, None))?;
            let mut reader = ColumnReaderImpl::<T>::new(chunk.column_descr_ptr(), Box::new(pages));
            loop {
                self.stop.check()?;
                let (mut values, mut defined, mut repeated) = (Vec::new(), Vec::new(), Vec::new());
                let (_, _, levels) = chunks.decoded(|| {
                    reader.read_records(
                        STEP_ROWS,
                        Some(&mut defined),
                        Some(&mut repeated),
                        &mut values,
                    )
                })?;
                if values.iter().any(&test) {
                    return Ok(true);
                }
                if levels == 0 {
                    break;
                }
            }
        }
        Ok(false)
    }
}
