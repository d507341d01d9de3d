//! Decodes a column of lists of numbers into vectors, which are cached per data file. Large ones are quantised.
//! A file's vectors include its deleted rows, so a row's number is its position and deletes invalidate nothing.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::hash::Hash;
use std::io::Write;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Float32Type};
use iceberg::spec::PrimitiveType::{Decimal, Double, Float, Int, Long};
use iceberg::spec::Type;
use nilas_config::size_text;
use nilas_search::vector::{Column, Metric, Part, Quantized, RowSet, Segment, Vectors};
use tokio::sync::SemaphorePermit;

use super::Source;
use crate::error::{ErrorKind, Result};
use crate::scan::TableScan;
use crate::service::VectorFiles;

/// The share of the cache, in percent, for a snapshot's vectors and index. The rest is for the returned columns.
const CACHE_PERCENT: u64 = 75;
/// What an index takes for each row apart from its edges.
const INDEX_ROW_BYTES: u64 = 16;
/// Vectors that are enough to confirm the dimension of a query.
const SAMPLE_ROWS: u64 = 1000;

/// The field ID of a column, if it holds vectors.
pub(crate) fn vector_field(scan: &TableScan, column: usize) -> Result<i32> {
    let field = &scan.iceberg_schema().as_struct().fields()[column];
    let found = match &*field.field_type {
        Type::List(list) => match &*list.element_field.field_type {
            Type::Primitive(Float | Double | Int | Long | Decimal { .. }) => return Ok(field.id),
            element => format!("list<{element}>"),
        },
        other => other.to_string(),
    };
    Err(ErrorKind::InvalidInput.error(format!(
        "the column {} has the type {found}; vectors need a list of numbers, such as list<float>, \
         which is FLOAT[] in SQL",
        field.name
    )))
}

/// A column of vectors in one snapshot.
#[derive(Clone, Copy)]
pub(super) struct VectorColumn<'a> {
    pub source: &'a Source,
    pub column: usize,
    pub dimension: usize,
    pub metric: Metric,
}

impl<'a> VectorColumn<'a> {
    /// The size of the vectors together with an index of this degree, or with none for 0. Fails unless they fit the cache.
    /// They count as floats, which a build needs and which any file may have to be cached as.
    pub(crate) fn check_size(&self, degree: u32) -> Result<u64> {
        let row_bytes = INDEX_ROW_BYTES + u64::from(degree) * size_of::<u32>() as u64;
        let index_bytes =
            if degree == 0 { 0 } else { self.source.rows().saturating_mul(row_bytes) };
        let bytes = self.bytes().saturating_add(index_bytes);
        let needed = bytes.saturating_mul(100) / CACHE_PERCENT;
        let limit = self.source.query.service.search.cache_bytes;
        if needed <= limit {
            return Ok(bytes);
        }
        Err(ErrorKind::LimitExceeded.error(format!(
            "an index on {} needs a search.cache_bytes of {}, but it is {}; until it is \
             raised, searches scan the table with the index's metric",
            self.source.table().name,
            size_text(needed.next_multiple_of(1 << 20)),
            size_text(limit)
        )))
    }

    /// The vectors of every file. If some had to be loaded, also the permit for their memory.
    pub(crate) async fn load(&self) -> Result<(Vec<Arc<Column>>, Option<SemaphorePermit<'a>>)> {
        let (count, table) = (self.source.files().len(), self.source.table());
        let mut found = Vec::with_capacity(count);
        while found.len() < count
            && let Some(vectors) = table.find_cached(self.key(found.len())).await
        {
            found.push(vectors);
        }
        if found.len() == count {
            return Ok((found, None));
        }
        // A search that waits must not keep evicted vectors in memory.
        drop(found);
        let permit = self.source.reserve(self.bytes()).await;
        let load = |file| table.cached(self.key(file), self.decode(file));
        Ok((Box::pin(Source::load_each(count, load)).await?, Some(permit)))
    }

    /// The files of the snapshot as a search takes them.
    pub(crate) fn parts(
        &self,
        columns: &'a [Arc<Column>],
        selections: &'a [Option<Arc<RowSet>>],
    ) -> Vec<Part<'a>> {
        let paths = self.source.files().iter().map(|task| task.data.entry.file_path());
        let files = paths.zip(columns).zip(selections);
        files.map(|((path, column), rows)| column.part(path, rows.as_deref())).collect()
    }

    fn temporary_files(&self) -> &VectorFiles {
        &self.source.query.service.searches.files
    }

    fn bytes(&self) -> u64 {
        let files = 0..self.source.files().len();
        let bytes = |file| Vectors::estimate_bytes(self.dimension, self.source.file_rows(file));
        files.fold(0, |sum: u64, file| sum.saturating_add(bytes(file) as u64))
    }

    /// Codes serve one metric, and are no longer found once a temporary file has failed.
    fn key(&self, file: usize) -> impl Hash + use<> {
        let Self { source, column, dimension, metric } = *self;
        let codes = self.may_quantize(file).then_some(metric);
        (source.schema_key, source.file_key(file).content, column, dimension, codes)
    }

    fn may_quantize(&self, file: usize) -> bool {
        Quantized::is_worthwhile(self.dimension, self.source.file_rows(file))
            && self.temporary_files().are_usable()
    }

    async fn decode(&self, file: usize) -> Result<(Column, usize)> {
        let column = if let Some(quantized) = Box::pin(self.quantize(file)).await? {
            Column::Quantized(Box::new(quantized))
        } else {
            let mut vectors = Vectors::with_capacity(self.dimension, self.source.file_rows(file));
            self.read(file, |array| append(&mut vectors, array)).await?;
            Column::Floats(Arc::new(vectors))
        };
        let bytes = column.bytes();
        Ok((column, bytes))
    }

    /// `None` if the floats are to stay in memory.
    async fn quantize(&self, file: usize) -> Result<Option<Quantized>> {
        if !self.may_quantize(file) {
            return Ok(None);
        }
        let (files, rows) = (self.temporary_files(), self.source.file_rows(file));
        let disk = &self.source.session().runtime_env().disk_manager;
        let Some((floats, mut writer)) =
            files.create(disk, Quantized::file_bytes(self.dimension, rows))
        else {
            return Ok(None);
        };
        let read_at = move |buffer: &mut [u8], offset| floats.read_at(buffer, offset);
        let mut quantized = Quantized::with_capacity(self.metric, self.dimension, rows, read_at);
        let read = self.read(file, |array| {
            let mut batch = Vectors::with_capacity(self.dimension, array.len());
            append(&mut batch, array)?;
            let written = quantized.append(&batch, &mut writer).and_then(|()| writer.flush());
            written.map_err(|error| files.fail(&error))
        });
        match read.await {
            Ok(()) => Ok(Some(quantized)),
            Err(_) if !files.are_usable() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Passes all rows of a file to `take`, in batches.
    async fn read(&self, file: usize, mut take: impl FnMut(&ArrayRef) -> Result<()>) -> Result<()> {
        let (mut rows, mut count) = (self.source.read_raw(file, self.column, None)?, 0);
        while let Some((batch, _)) = rows.next().await? {
            take(batch.column(0))?;
            count += batch.num_rows();
        }
        if count != self.source.file_rows(file) {
            return Err(ErrorKind::Internal.error("a file did not yield all of its rows"));
        }
        Ok(())
    }
}

/// Appends every row of an array of lists, rounded to floats. A list with a null element counts as null.
pub(super) fn append(vectors: &mut Vectors, array: &ArrayRef) -> Result<()> {
    let lists = array.as_list::<i32>();
    let elements = cast(lists.values(), &DataType::Float32)?;
    let elements = elements.as_primitive::<Float32Type>();
    let nulls = elements.nulls().filter(|nulls| nulls.null_count() > 0);
    for (row, ends) in lists.value_offsets().windows(2).enumerate() {
        let (start, end) = (ends[0] as usize, ends[1] as usize);
        let is_whole = nulls.is_none_or(|nulls| nulls.slice(start, end - start).null_count() == 0);
        vectors.push((lists.is_valid(row) && is_whole).then(|| &elements.values()[start..end]));
    }
    Ok(())
}

/// The files of a snapshot as a build takes them.
pub(super) fn segments<'a>(
    paths: impl Iterator<Item = &'a str>,
    vectors: &'a [Arc<Vectors>],
    selections: &'a [Option<Arc<RowSet>>],
) -> Vec<Segment<'a>> {
    let files = paths.zip(vectors).zip(selections);
    files.map(|((path, vectors), rows)| Segment { path, vectors, rows: rows.as_deref() }).collect()
}

/// The dimension of a column without an index: the most common length, or `None` if it has no vector.
/// A sample decides if it agrees with `expected`, so that a valid query does not read the column twice.
pub(super) async fn dimension(
    source: &Source,
    column: usize,
    expected: Option<usize>,
) -> Result<Option<usize>> {
    let common = |rows_max: u64| {
        let load = async move { Ok((common_length(source, column, rows_max).await?, 0)) };
        source.table().cached::<Option<usize>>((source.key(), column, rows_max), Box::pin(load))
    };
    if expected.is_some() && *common(SAMPLE_ROWS).await? == expected {
        return Ok(expected);
    }
    Ok(*common(source.rows() / 2).await?)
}

/// Reads the largest files first, and stops once a length has occurred more than `rows_max` times.
async fn common_length(source: &Source, column: usize, rows_max: u64) -> Result<Option<usize>> {
    let mut files: Vec<usize> = (0..source.files().len()).collect();
    files.sort_by_key(|&file| Reverse(source.file_rows(file)));
    let mut counts = BTreeMap::<usize, u64>::new();
    for file in files {
        let mut rows = source.read(file, &[column])?;
        while let Some((batch, _)) = rows.next().await? {
            let lists = batch.column(0).as_list::<i32>();
            for (row, length) in lists.offsets().lengths().enumerate() {
                if length > 0 && lists.is_valid(row) {
                    let count = counts.entry(length).or_default();
                    *count += 1;
                    if *count > rows_max {
                        return Ok(Some(length));
                    }
                }
            }
        }
    }
    Ok(counts.into_iter().max_by_key(|(_, count)| *count).map(|(length, _)| length))
}
