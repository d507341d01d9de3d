//! Keeps the caches from being staler than the node.
//!
//! A file with a generated ID in its name is written once, so its path identifies its bytes. Any other path can be
//! written again. The table's UUID and the manifest entry do not identify the bytes either: until its next poll, the
//! node serves the earlier file for the new entry. So each query asks the node for the *version* of such a file, and
//! that version is part of the key of everything that is cached of it.
//!
//! All of the query's later responses for the file must have the same version. Otherwise it could cache the bytes of
//! one version under the key of another.

use std::sync::{Mutex, MutexGuard, PoisonError};

use nilas_base::HashMap;
use object_store::ObjectMeta;
use object_store::path::Path;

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

/// The versions that the node has confirmed for one load of a table.
#[derive(Default)]
pub(super) struct ConfirmedVersions(Mutex<HashMap<Path, FileVersion>>);

impl ConfirmedVersions {
    pub(super) fn find(&self, path: &Path) -> Option<FileVersion> {
        self.lock().get(path).copied()
    }

    /// Returns the version that counts, which is the first one if two requests have raced.
    pub(super) fn record(&self, path: &Path, version: FileVersion) -> FileVersion {
        *self.lock().entry(path.clone()).or_insert(version)
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Path, FileVersion>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
