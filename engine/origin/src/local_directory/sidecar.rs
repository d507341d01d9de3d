//! A sidecar file stores an object's metadata: ETag, content headers, user metadata and checksums.
//! It is one line of JSON in `.nilas/metadata/<two digits of the inode>/`.
//!
//! A sidecar is named after the data file's identity (inode, modification time and size), not after
//! the key. It can therefore be written before the data file is renamed into place, and it does not
//! apply to a file that another program has changed.

use std::fs::Metadata;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::{fs, io};

use md5::{Digest, Md5};

use super::bucket::Bucket;
use crate::s3_api::described::ObjectMetadata;

/// The largest sidecar that is read. S3's limits on headers and metadata are far below.
const SIDECAR_BYTES_MAX: u64 = 64 * 1024;

/// The content of a sidecar file.
pub(super) type Sidecar = ObjectMetadata;

/// Identifies one version of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileIdentity {
    inode: u64,
    modified_ns: i128,
    bytes: u64,
}

impl FileIdentity {
    pub(super) fn of(metadata: &Metadata) -> FileIdentity {
        let modified_ns =
            i128::from(metadata.mtime()) * 1_000_000_000 + i128::from(metadata.mtime_nsec());
        FileIdentity { inode: metadata.ino(), modified_ns, bytes: metadata.len() }
    }

    /// The ETag of a file that another program wrote. It changes when the file does.
    fn etag(self) -> String {
        hex::encode(Md5::digest(format!("{self:?}")))
    }

    fn path(self, bucket: &Bucket) -> PathBuf {
        let folder = format!("{:02x}", self.inode % 256);
        let name = format!("{}-{}-{}", self.inode, self.modified_ns, self.bytes);
        bucket.hidden().join("metadata").join(folder).join(name)
    }
}

impl Sidecar {
    /// Reads the sidecar of this version of a file. Returns `None` if it is missing or invalid.
    pub(super) fn read(bucket: &Bucket, identity: FileIdentity) -> io::Result<Option<Sidecar>> {
        // Use the path only once, because an overwrite may remove the sidecar at any moment.
        let file = match fs::File::open(identity.path(bucket)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        if file.metadata()?.len() > SIDECAR_BYTES_MAX {
            return Ok(None);
        }
        let mut found = Vec::new();
        (&file).read_to_end(&mut found)?;
        Ok(serde_json::from_slice(&found).ok())
    }

    /// The metadata of a file that has no sidecar.
    pub(super) fn derived(identity: FileIdentity) -> Sidecar {
        Sidecar { etag: identity.etag(), ..Sidecar::default() }
    }

    /// Durably writes the sidecar for this version of a file.
    pub(super) fn write(&self, bucket: &Bucket, identity: FileIdentity) -> io::Result<()> {
        let text = serde_json::to_vec(self).expect("strings and maps of them are always JSON");
        bucket.write_whole(&identity.path(bucket), &text)
    }

    /// Removes the sidecar of a file that no longer exists.
    pub(super) fn remove(bucket: &Bucket, identity: FileIdentity) {
        // A leftover sidecar matches no file, so it wastes space but never causes a wrong response.
        let _ = fs::remove_file(identity.path(bucket));
    }
}
