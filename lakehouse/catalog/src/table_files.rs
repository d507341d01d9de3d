//! Reads the files that a commit names. The catalog's own key reaches everything, and a writer can name any path.
//! So a file is read only if it is the table's, or if the writer could read it.

use bytes::Bytes;
use nilas_http::caller::NodeKey;
use nilas_iceberg::manifest::INFLATED_BYTES_MAX;
use nilas_service::access::Mode;
use object_store::ObjectStoreExt;

use crate::error::{Error, Result, bad_request, storage_failure};
use crate::location::Location;
use crate::state::Entry;
use crate::storage::Storage;

#[derive(Clone, Copy)]
pub(crate) struct TableFiles<'a> {
    pub(crate) storage: &'a Storage,
    pub(crate) key: &'a NodeKey,
    pub(crate) table: &'a Entry,
}

impl TableFiles<'_> {
    /// A file that is missing or out of reach is a bad request.
    pub(crate) async fn require(&self, file: &str) -> Result<Bytes> {
        let location = Location::parse(file).map_err(bad_request)?;
        if !self.table.owns(&location)
            && !self.key.allows(location.bucket(), location.path().as_ref(), Mode::ReadOnly)
        {
            return Err(bad_request(format!(
                "these credentials do not cover {file}; write it into the table's location"
            )));
        }
        read(self.storage, &location).await?.ok_or_else(|| missing(&location))
    }
}

/// `None` if it does not exist.
pub(crate) async fn read(storage: &Storage, file: &Location) -> Result<Option<Bytes>> {
    match storage.client(file).get_range(file.path(), 0..INFLATED_BYTES_MAX as u64).await {
        Ok(bytes) => Ok(Some(bytes)),
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        Err(error) if error.to_string().contains("InvalidRange") => Ok(Some(Bytes::new())),
        Err(error) => Err(storage_failure(&format!("read {file}"), &error)),
    }
}

pub(crate) fn missing(file: &Location) -> Error {
    bad_request(format!(
        "the commit names {file}, which does not exist; maintenance may have deleted it as unused, \
         so write the data again"
    ))
}
