//! Loads a Parquet file's footer for the `footer` cache.
//! Page indexes are loaded with it, so that a warm query requests only column data.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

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

use super::store::{TableStore, too_short};
use crate::error::{ErrorKind, QueryError, Result};

/// The first request for a footer. It covers the footer and page indexes of most files.
const TAIL_BYTES: usize = 64 << 10;

/// A value of the `footer` cache.
pub(crate) struct Footer {
    pub metadata: Arc<ParquetMetaData>,
    /// The file's ETag when the footer was read.
    pub etag: String,
}

/// The footer of a file whose manifest gives it `size` bytes, and its heap size.
pub(super) async fn load(store: TableStore, path: Path, size: u64) -> Result<(Footer, usize)> {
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
    let bytes = footer.metadata.memory_size() + footer.etag.len();
    Ok((footer, bytes))
}

async fn read(store: &TableStore, path: &Path, size: u64) -> Result<Footer> {
    let reader = ParquetMetaDataReader::new()
        .with_prefetch_hint(Some(TAIL_BYTES))
        .with_page_index_policy(PageIndexPolicy::Optional);
    let etag = OnceLock::new();
    let metadata = reader.load_and_finish(File { store, path, etag: &etag }, size).await;
    let metadata = metadata.map_err(|error| {
        QueryError::find(&error).unwrap_or_else(|| {
            ErrorKind::Internal.error(format!("the footer of {path} cannot be parsed: {error}"))
        })
    })?;
    Ok(Footer { metadata: Arc::new(metadata), etag: etag.into_inner().unwrap_or_default() })
}

struct File<'a> {
    store: &'a TableStore,
    path: &'a Path,
    /// That of the first response.
    etag: &'a OnceLock<String>,
}

impl File<'_> {
    async fn read(&self, range: Range<u64>) -> Result<Bytes> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let (bytes, etag) = self.store.read_tagged(self.path, range.clone()).await?;
        if bytes.len() as u64 != range.end - range.start {
            return Err(too_short(self.path));
        }
        self.etag.get_or_init(|| etag);
        Ok(bytes)
    }
}

impl MetadataFetch for File<'_> {
    fn fetch(&mut self, range: Range<u64>) -> BoxFuture<'_, ParquetResult<Bytes>> {
        self.read(range).map_err(|error| ParquetError::External(Box::new(error))).boxed()
    }
}
