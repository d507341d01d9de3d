//! Writes the rows of `COPY ... TO` as one object. It appears with the last request, after the last row, so a statement
//! that fails, is cancelled or is killed leaves no file.

mod parquet;

use datafusion::arrow::array::RecordBatch;
use datafusion::execution::SendableRecordBatchStream;
use futures::TryStreamExt;

use self::parquet::ParquetFile;
pub(crate) use self::parquet::ParquetStream;
use super::memory::Allowance;
use super::reservation;
use super::upload::{PART_BYTES, Upload};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::NewFile;
use crate::service::Query;
use crate::text::{csv, json};

/// S3 accepts 10,000 parts.
const FILE_BYTES_MAX: usize = 10_000 * PART_BYTES;
const MEMORY_PURPOSE: &str = "the file of COPY";

/// The format of the file.
#[derive(Clone, Copy)]
pub(crate) enum Format {
    Parquet,
    Csv { has_header: bool },
    JsonLines,
}

/// The size of a finished file.
pub(crate) struct Exported {
    pub rows: u64,
    pub bytes: u64,
}

enum Encoder {
    Parquet(Box<ParquetFile>),
    Csv,
    JsonLines,
}

impl Encoder {
    /// Appends to `output`, and returns the bytes of memory that the encoder itself holds.
    fn write(&mut self, batch: RecordBatch, output: &mut Vec<u8>) -> Result<usize> {
        match self {
            Self::Parquet(file) => file.write(batch, output),
            Self::Csv => csv::write_rows(&batch, false, output).map(|()| 0),
            Self::JsonLines => json::write_lines(&batch, output).map(|()| 0),
        }
    }
}

/// Creates `file` with the rows.
pub(crate) async fn export(
    query: &Query,
    mut rows: SendableRecordBatchStream,
    format: Format,
    file: &NewFile,
) -> Result<Exported> {
    let (schema, mut output) = (rows.schema(), Vec::new());
    let mut encoder = match format {
        Format::Parquet => Encoder::Parquet(Box::new(ParquetFile::new(query, &schema)?)),
        Format::Csv { has_header } => {
            if has_header {
                csv::write_header(&schema, false, &mut output);
            }
            Encoder::Csv
        }
        Format::JsonLines => Encoder::JsonLines,
    };
    if !matches!(format, Format::Parquet) {
        rows = query.uuids.as_text(rows);
    }
    // The buffers are charged before a sort can take all memory: what is being sent, and what follows it.
    let mut memory = Allowance::new(query, MEMORY_PURPOSE);
    let mut charged_bytes = 2 * parquet::group_bytes_max(query);
    memory.grow(charged_bytes)?;
    let (mut count, mut sent_bytes, mut upload) = (0_u64, 0_usize, None::<Upload>);
    while let Some(batch) = rows.try_next().await? {
        query.check()?;
        count += batch.num_rows() as u64;
        let held_bytes = encoder.write(batch, &mut output)? + output.len();
        memory.grow(held_bytes.saturating_sub(charged_bytes))?;
        charged_bytes = charged_bytes.max(held_bytes);
        if sent_bytes + output.len() > FILE_BYTES_MAX {
            let message = format!(
                "COPY writes at most {} GiB; split the rows with WHERE",
                FILE_BYTES_MAX >> 30
            );
            return Err(ErrorKind::LimitExceeded.error(message));
        }
        if output.len() >= PART_BYTES {
            let upload = match &mut upload {
                Some(upload) => upload,
                None => upload.insert(Upload::new(file.start_upload().await?)),
            };
            sent_bytes += output.len() / PART_BYTES * PART_BYTES;
            upload.wait().await?;
            upload.start_parts(&mut output, reservation(query, MEMORY_PURPOSE));
        }
    }
    if let Encoder::Parquet(parquet) = encoder {
        parquet.finish(&mut output)?;
    }
    let bytes = (sent_bytes + output.len()) as u64;
    match upload {
        Some(upload) => {
            // Not every origin enforces the condition of a completion.
            file.check_absent().await?;
            if let Err(error) = upload.complete(output, reservation(query, MEMORY_PURPOSE)).await {
                let taken = file.check_absent().await.err();
                return Err(taken.filter(|it| it.kind == ErrorKind::Conflict).unwrap_or(error));
            }
        }
        None => file.put(output).await?,
    }
    Ok(Exported { rows: count, bytes })
}
