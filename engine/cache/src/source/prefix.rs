//! Where in an origin a request goes. Object stores throttle and fail by bucket and key prefix, so health is tracked
//! by them.

use nilas_origin::OriginRequest;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::object::identity::NameRef;

/// A bucket, a folder in it, and the object if there is one.
#[derive(Debug)]
pub(super) struct Prefix {
    pub(super) bucket: Box<str>,
    /// The key up to and including its last slash.
    pub(super) folder: Box<str>,
    /// `None` for a listing or another request to the bucket.
    pub(super) key: Option<Box<str>>,
}

impl Prefix {
    pub(super) fn of_object(name: NameRef<'_>) -> Prefix {
        Prefix {
            bucket: name.bucket.into(),
            folder: folder_of(name.key).into(),
            key: Some(name.key.into()),
        }
    }

    /// The folder of the request's key, or of the prefix that it lists.
    pub(super) fn of_request(request: &OriginRequest) -> Prefix {
        Prefix {
            bucket: request.bucket.as_str().into(),
            folder: request.folder().into(),
            key: request.key.as_deref().map(Into::into),
        }
    }

    pub(super) fn bucket_hash(&self) -> u64 {
        xxh3_64(self.bucket.as_bytes())
    }

    pub(super) fn folder_hash(&self) -> u64 {
        xxh3_64_with_seed(self.folder.as_bytes(), self.bucket_hash())
    }
}

fn folder_of(key: &str) -> &str {
    &key[..key.rfind('/').map_or(0, |slash| slash + 1)]
}

/// The deepest folder that contains both folders.
pub(super) fn common_folder<'a>(one: &'a str, other: &str) -> &'a str {
    let segments = one.split_inclusive('/').zip(other.split_inclusive('/'));
    &one[..segments.take_while(|(one, other)| one == other).map(|(one, _)| one.len()).sum()]
}
