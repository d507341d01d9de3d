//! `nilas-query --relocate-deletes OLD NEW...`, a filter that `nilas lake` runs because it has no Parquet library itself.
//! It reads a position delete file from standard input, and writes it with the first matching prefix of each path
//! replaced. Only the compressed file and one batch of rows are in memory.

use std::error::Error;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::process::ExitCode;
use std::sync::Arc;

use arrow_array_58::cast::AsArray;
use arrow_array_58::{RecordBatch, StringArray};
use bytes::Bytes;
use parquet_58::arrow::ArrowWriter;
use parquet_58::arrow::arrow_reader::{ArrowReaderOptions, ParquetRecordBatchReaderBuilder};
use parquet_58::basic::{Compression, ZstdLevel};
use parquet_58::file::properties::WriterProperties;

type Result<T> = std::result::Result<T, Box<dyn Error>>;
/// Old and new prefixes.
type Rules = [[String; 2]];

/// `None` unless the command line asks for this filter.
pub(crate) fn run_if_requested() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1).map(|it| it.to_string_lossy().into_owned());
    if arguments.next()? != "--relocate-deletes" {
        return None;
    }
    let prefixes: Vec<String> = arguments.collect();
    let Err(error) = filter(prefixes.as_chunks::<2>().0) else { return Some(ExitCode::SUCCESS) };
    let _ = writeln!(io::stderr(), "{error}");
    Some(ExitCode::FAILURE)
}

fn filter(rules: &Rules) -> Result<()> {
    let mut file = Vec::new();
    io::stdin().read_to_end(&mut file)?;
    let file = Bytes::from(file);
    let schema = Arc::clone(open(&file)?.schema());
    let column = schema.index_of("file_path")?;
    let properties = WriterProperties::builder()
        .set_compression(Compression::ZSTD(ZstdLevel::default()))
        .set_statistics_truncate_length(None);
    let mut writer =
        ArrowWriter::try_new(io::stdout(), Arc::clone(&schema), Some(properties.build()))?;
    for rows in sorted_ranges(&file, column, rules)? {
        for batch in open(&file)?.with_offset(rows.start).with_limit(rows.len()).build()? {
            let batch = batch?;
            let moved: StringArray =
                paths(&batch, column)?.iter().map(|path| path.map(|it| apply(rules, it))).collect();
            let mut columns = batch.columns().to_vec();
            columns[column] = Arc::new(moved);
            writer.write(&RecordBatch::try_new(Arc::clone(&schema), columns)?)?;
        }
    }
    writer.close()?;
    Ok(io::stdout().flush()?)
}

fn open(file: &Bytes) -> Result<ParquetRecordBatchReaderBuilder<Bytes>> {
    let options = ArrowReaderOptions::new().with_skip_arrow_metadata(true);
    Ok(ParquetRecordBatchReaderBuilder::try_new_with_options(file.clone(), options)?)
}

fn paths(batch: &RecordBatch, column: usize) -> Result<&StringArray> {
    Ok(batch.column(column).as_string_opt::<i32>().ok_or("its column file_path is not a string")?)
}

fn apply(rules: &Rules, path: &str) -> String {
    let moved = rules
        .iter()
        .find_map(|[old, new]| Some(format!("{new}{}", path.strip_prefix(old.as_str())?)));
    moved.unwrap_or_else(|| path.to_owned())
}

/// The order in which to write the rows. Iceberg requires them sorted by path, which several rules can change.
fn sorted_ranges(file: &Bytes, column: usize, rules: &Rules) -> Result<Vec<Range<usize>>> {
    let mut runs: Vec<(String, Range<usize>)> = Vec::new();
    let mut row = 0;
    for batch in open(file)?.build()? {
        let batch = batch?;
        for path in paths(&batch, column)?.iter().map(Option::unwrap_or_default) {
            match runs.last_mut() {
                // Rows that were out of order stay so.
                Some((last, rows)) if path <= last.as_str() => rows.end += 1,
                _ => runs.push((path.to_owned(), row..row + 1)),
            }
            row += 1;
        }
    }
    runs.sort_by_cached_key(|(path, _)| apply(rules, path));
    let mut ranges: Vec<Range<usize>> = Vec::new();
    for (_, rows) in runs {
        match ranges.last_mut() {
            Some(last) if last.end == rows.start => last.end = rows.end,
            _ => ranges.push(rows),
        }
    }
    Ok(ranges)
}
