//! The objects of a bucket, for statements that read files outside any table.
//! Every request goes to the node with the caller's own access key, and nothing that it returns is cached here.

use std::error::Error;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use nilas_service::access::Mode;
use object_store::aws::AmazonS3;
use object_store::list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore};
use object_store::path::Path;
use object_store::{GetOptions, ObjectMeta, ObjectStore, ObjectStoreExt};

use super::Lakehouse;
use super::store::TableStore;
use crate::caller::{Caller, Credential, NodeKey};
use crate::error::{ErrorKind, QueryError, Result};

/// One bucket as one caller reaches it.
#[derive(Clone)]
pub(crate) struct Bucket {
    name: Arc<str>,
    pub(super) key: Arc<NodeKey>,
    pub(super) store: TableStore,
}

impl Lakehouse {
    /// Fails for a bearer token: a catalog vouches for it only at the tables that it may load.
    pub(crate) fn bucket(&self, caller: &Caller, name: &str) -> Result<Bucket> {
        let Credential::Node(key) = &caller.credential else {
            return Err(ErrorKind::Forbidden.error(
                "files in a bucket can be used only with one of the node's access keys; a bearer \
                 token gives access to tables alone",
            ));
        };
        let store = self.authoriser.own_store(key);
        Ok(Bucket { name: name.into(), key: Arc::new(key.clone()), store })
    }
}

impl Bucket {
    /// The URL of a key.
    pub(crate) fn url(&self, key: &str) -> String {
        format!("s3://{}/{key}", self.name)
    }

    /// The object with exactly this key, if there is one.
    pub(crate) async fn head(&self, key: &str) -> Result<Option<ObjectMeta>> {
        let (client, path) = self.client(key, key)?;
        match client.head(&path).await {
            Ok(meta) => Ok(Some(meta)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failure(key, error)),
        }
    }

    /// One page of the objects whose keys start with `prefix`.
    pub(crate) async fn list(
        &self,
        prefix: &str,
        options: PaginatedListOptions,
    ) -> Result<PaginatedListResult> {
        // A prefix may be empty or end in a slash, which a path cannot.
        let (client, _) = self.client(prefix, &format!("{prefix}-"))?;
        let page = client.list_paginated(Some(prefix).filter(|it| !it.is_empty()), options).await;
        page.map_err(|error| self.failure(prefix, error))
    }

    /// Exactly this range of the version that was listed.
    pub(crate) async fn read(&self, object: &ObjectMeta, range: Range<u64>) -> Result<Bytes> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let key = object.location.as_ref();
        let (client, path) = self.client(key, key)?;
        let options = GetOptions {
            if_match: object.e_tag.clone(),
            range: Some(range.clone().into()),
            ..GetOptions::default()
        };
        let response = client.get_opts(&path, options).await.map_err(|it| self.failure(key, it))?;
        if response.meta.size != object.size || response.range != range {
            return Err(self.changed(key));
        }
        response.bytes().await.map_err(|error| self.failure(key, error))
    }

    /// The client and the path for `key`, if the caller may read all that starts with `prefix`.
    pub(super) fn client(&self, prefix: &str, key: &str) -> Result<(AmazonS3, Path)> {
        if !self.key.allows(&self.name, prefix, Mode::ReadOnly) {
            return Err(ErrorKind::Forbidden.error(format!(
                "the buckets and prefixes of this access key do not cover {}",
                self.url(prefix)
            )));
        }
        Ok(self.store.route(&self.store.path(&self.url(key))?)?)
    }

    pub(super) fn failure(&self, key: &str, error: object_store::Error) -> QueryError {
        let causes = std::iter::successors(Some(&error as &dyn Error), |&error| error.source());
        let cause = causes.last().map(ToString::to_string).unwrap_or_default();
        let has_code = |code: &str| cause.contains(&format!("<Code>{code}</Code>"));
        let url = self.url(key);
        match error {
            _ if has_code("NoSuchBucket") => {
                ErrorKind::NotFound.error(format!("the bucket {} does not exist", self.name))
            }
            _ if has_code("AccessDenied") => {
                ErrorKind::Forbidden.error(format!("access to {url} was refused"))
            }
            object_store::Error::NotFound { .. } | object_store::Error::Precondition { .. } => {
                self.changed(key)
            }
            object_store::Error::InvalidPath { source } => ErrorKind::Unsupported.error(format!(
                "a key under {url} is not supported ({source}); choose a path that leaves it out"
            )),
            error => {
                let path = Path::from(format!("{}/{key}", self.name));
                self.store.explain(&path, error).into()
            }
        }
    }

    /// Not a conflict, which `IF NOT EXISTS` would take for an existing table.
    fn changed(&self, key: &str) -> QueryError {
        ErrorKind::Unavailable.error(format!(
            "{} was replaced or deleted while it was read; try again",
            self.url(key)
        ))
    }
}
