//! Keeps a query from reading an earlier file of the same path.
//!
//! A file with a generated ID in its name is written once, so its path identifies its bytes. Any other path can be
//! written again, with or without a commit. So each query asks the node for the *version* of such a file, and that
//! version is part of the key of everything that is cached of it.
//!
//! The node trusts a watched table's files until its next poll, so it can serve the earlier file for a new manifest
//! entry. The first request for each entry therefore makes the node revalidate the file.
//!
//! All of the query's later responses for the file must have the same version. Otherwise it could cache the bytes of
//! one version under the key of another.

use std::sync::{Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use http::HeaderValue;
use http::header::CACHE_CONTROL;
use nilas_base::HashMap;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService,
};
use object_store::path::Path;
use object_store::{ClientOptions, ObjectMeta};

use super::digest;

/// Identifies the bytes at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum FileVersion {
    /// The path is enough.
    WriteOnce,
    /// A digest of the ETag.
    Tagged([u8; 32]),
}

impl FileVersion {
    /// Without an ETag, the length and the time tell versions apart, as they do in the node.
    pub(super) fn of(object: &ObjectMeta) -> FileVersion {
        let etag = object.e_tag.as_deref().filter(|etag| !etag.trim_matches('"').is_empty());
        FileVersion::Tagged(match etag {
            Some(etag) => digest(etag),
            None => digest((object.size, object.last_modified)),
        })
    }
}

/// Who confirms a version. The origin's word also counts as the node's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Authority {
    Node,
    Origin,
}

/// The versions that were confirmed for one load of a table.
#[derive(Default)]
pub(super) struct ConfirmedVersions(Mutex<HashMap<Path, (FileVersion, Authority)>>);

impl ConfirmedVersions {
    pub(super) fn find(&self, path: &Path, authority: Authority) -> Option<FileVersion> {
        self.lock().get(path).filter(|(_, by)| *by >= authority).map(|(version, _)| *version)
    }

    /// Returns false if a request that raced with this one has recorded another version.
    pub(super) fn record(&self, path: &Path, version: FileVersion, authority: Authority) -> bool {
        let mut versions = self.lock();
        let (known, by) = versions.entry(path.clone()).or_insert((version, authority));
        if *known != version {
            return false;
        }
        *by = authority.max(*by);
        true
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Path, (FileVersion, Authority)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Sends requests through another client, and demands a revalidation for those that have the extension
/// `Authority::Origin`. `object_store` has no option for that header. It need not be signed.
#[derive(Clone, Debug)]
pub(super) struct Revalidating(pub(super) HttpClient);

impl HttpConnector for Revalidating {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Revalidating {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.extensions().get() == Some(&Authority::Origin) {
            request.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("max-age=0"));
        }
        self.0.execute(request).await
    }
}
