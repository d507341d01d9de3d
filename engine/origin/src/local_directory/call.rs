//! A decoded request together with the directory that it is served from.

use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;

use nilas_net::Code;

use super::bucket::Bucket;
use crate::s3_api;
use crate::s3_api::failure::{Outcome, refused};

/// A request without its body.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) root: Arc<Path>,
    pub(super) request: s3_api::call::Call,
}

impl Deref for Call {
    type Target = s3_api::call::Call;

    fn deref(&self) -> &Self::Target {
        &self.request
    }
}

impl Call {
    /// The request's bucket, or `NoSuchBucket`.
    pub(super) fn bucket(&self) -> Outcome<Bucket> {
        self.bucket_named(&self.bucket_name)
    }

    /// The named bucket, or `NoSuchBucket`.
    pub(super) fn bucket_named(&self, name: &str) -> Outcome<Bucket> {
        Bucket::open(&self.root, name)?.ok_or_else(|| refused(Code::NoSuchBucket))
    }
}
