//! Loads a Parquet file's footer for the `footer` cache.
//! Page indexes are loaded with it, so that a warm query requests only column data.

use std::ops::Range;

use bytes::Bytes;
use datafusion::parquet::arrow::async_reader::MetadataFetch;
use datafusion::parquet::errors::{ParquetError, Result as ParquetResult};
use datafusion::parquet::file::metadata::{
    PageIndexPolicy, ParquetMetaData, ParquetMetaDataReader,
};
use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use object_store::ObjectStoreExt;
use object_store::path::Path;

use super::store::TableStore;
use crate::error::{ErrorKind, QueryError, Result};

/// The first request for a footer. It covers the footer and page indexes of most files.
const TAIL_BYTES: usize = 64 << 10;

/// The footer of a file whose manifest gives it `size` bytes, and its heap size.
pub(super) async fn load(
    store: TableStore,
    path: Path,
    size: u64,
) -> Result<(ParquetMetaData, usize)> {
    let footer = match read(&store, &path, size).await {
        // Some writers state a wrong size.
        Err(error) if error.kind == ErrorKind::Internal => match store.head(&path).await {
            Ok(found) if found.size != size => {
                read(&store, &path, found.size).await.map_err(|other| match other.kind {
                    ErrorKind::Internal => error,
                    _ => other,
                })
            }
            _ => Err(error),
        },
        footer => footer,
    }?;
    let bytes = footer.memory_size();
    Ok((footer, bytes))
}

async fn read(store: &TableStore, path: &Path, size: u64) -> Result<ParquetMetaData> {
    let reader = ParquetMetaDataReader::new()
        .with_prefetch_hint(Some(TAIL_BYTES))
        .with_page_index_policy(PageIndexPolicy::Optional);
    reader.load_and_finish(File { store, path }, size).await.map_err(|error| {
        QueryError::find(&error).unwrap_or_else(|| {
            ErrorKind::Internal.error(format!("the footer of {path} cannot be parsed: {error}"))
        })
    })
}

struct File<'a> {
    store: &'a TableStore,
    path: &'a Path,
}

impl MetadataFetch for File<'_> {
    fn fetch(&mut self, range: Range<u64>) -> BoxFuture<'_, ParquetResult<Bytes>> {
        let bytes = self.store.read(self.path, Some(range));
        bytes.map_err(|error| ParquetError::External(Box::new(error))).boxed()
    }
}
