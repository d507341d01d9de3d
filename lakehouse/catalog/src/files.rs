//! Tables' metadata files. They never change, so they are cached by their digest.
//! The files of views are read and written here too, without the cache.

use std::io::Read;
use std::sync::Arc;

use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use futures::{StreamExt, stream};
use moka::future::Cache;
use object_store::ObjectStoreExt;
use sha2::{Digest, Sha256};

use crate::error::{Kind, Result, bad_request, storage_failure};
use crate::location::Location;
use crate::metadata::Metadata;
use crate::size::FILE_BYTES_MAX;
use crate::state::Entry;
use crate::storage::Storage;

/// The node caches the files too. This cache saves the request and the parsing.
const CACHE_BYTES_MAX: u64 = 64 << 20;
const MEMORY_BYTES_PER_JSON_BYTE: usize = 3;
const DELETES_IN_FLIGHT_MAX: usize = 16;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

pub(crate) struct MetadataFile {
    /// What loads return.
    pub(crate) json: Bytes,
    pub(crate) metadata: Metadata,
    /// The first half of the SHA-256 of `json`.
    pub(crate) digest: String,
}

impl MetadataFile {
    pub(crate) fn encode(metadata: Metadata) -> Arc<Self> {
        Self::new(metadata.to_json().into_boxed_slice().into(), metadata)
    }

    fn new(json: Bytes, metadata: Metadata) -> Arc<Self> {
        Arc::new(Self { digest: digest(&json), json, metadata })
    }
}

pub(crate) fn digest(json: &[u8]) -> String {
    hex::encode(&Sha256::digest(json)[..16])
}

pub(crate) struct MetadataFiles {
    storage: Storage,
    cache: Cache<String, Arc<MetadataFile>>,
}

impl MetadataFiles {
    pub(crate) fn new(storage: Storage) -> Self {
        let weight = |_: &String, file: &Arc<MetadataFile>| {
            // One file of any size fits, or each request for the largest tables would parse them again.
            (file.json.len() * MEMORY_BYTES_PER_JSON_BYTE).min(CACHE_BYTES_MAX as usize / 4 * 3)
                as u32
        };
        let cache = Cache::builder().max_capacity(CACHE_BYTES_MAX).weigher(weight);
        // The default policy would not admit a new file in the place of one that was often read.
        Self { storage, cache: cache.eviction_policy(moka::policy::EvictionPolicy::lru()).build() }
    }

    /// The file that a table's entry names.
    pub(crate) async fn of(&self, table: &Entry) -> Result<Arc<MetadataFile>> {
        let read = async {
            let file = self.read(&table.metadata).await?;
            if file.digest != table.digest {
                return Err(Kind::DamagedTable.error(format!(
                    "the metadata file {} was altered after its commit; restore it, or register \
                     the table again",
                    table.metadata
                )));
            }
            Ok(file)
        };
        self.cache.try_get_with_by_ref(&table.digest, read).await.map_err(Arc::unwrap_or_clone)
    }

    /// Reads any metadata file, which may be compressed, without the cache.
    pub(crate) async fn read(&self, location: &Location) -> Result<Arc<MetadataFile>> {
        let json = self.read_json(location).await?;
        let metadata = Metadata::parse(&json).map_err(|problem| {
            Kind::DamagedTable.error(format!("the metadata file {location} is invalid: {problem}"))
        })?;
        Ok(MetadataFile::new(json, metadata))
    }

    /// The uncompressed text of a table's or a view's file.
    pub(crate) async fn read_json(&self, location: &Location) -> Result<Bytes> {
        let damaged = |problem: String| {
            Kind::DamagedTable.error(format!("the metadata file {location} {problem}"))
        };
        let failure = |error| match error {
            object_store::Error::NotFound { .. } => damaged("does not exist".to_owned()),
            _ if error.to_string().contains("InvalidRange") => damaged("is empty".to_owned()),
            _ => storage_failure(&format!("read {location}"), &error),
        };
        let limit = FILE_BYTES_MAX as u64 + 1;
        let client = self.storage.client(location);
        let mut json = client.get_range(location.path(), 0..limit).await.map_err(failure)?;
        if json.starts_with(&GZIP_MAGIC) {
            let mut plain = Vec::new();
            let unpacked = MultiGzDecoder::new(&json[..]).take(limit).read_to_end(&mut plain);
            unpacked.map_err(|error| damaged(format!("cannot be decompressed: {error}")))?;
            json = plain.into();
        }
        if json.len() > FILE_BYTES_MAX {
            return Err(damaged(format!("has more than {FILE_BYTES_MAX} bytes")));
        }
        Ok(json)
    }

    pub(crate) async fn write(&self, location: &Location, file: &Arc<MetadataFile>) -> Result<()> {
        self.write_json(location, file.json.clone()).await?;
        self.cache.insert(file.digest.clone(), Arc::clone(file)).await;
        Ok(())
    }

    pub(crate) async fn write_json(&self, location: &Location, json: Bytes) -> Result<()> {
        let client = self.storage.client(location);
        match client.put(location.path(), json.into()).await {
            Ok(_) => {}
            Err(object_store::Error::NotFound { .. }) => {
                let bucket = location.bucket();
                return Err(bad_request(format!("the node has no bucket {bucket}; create it")));
            }
            Err(error) => return Err(storage_failure(&format!("write {location}"), &error)),
        }
        Ok(())
    }

    /// Frees the memory of a file that no entry names any more.
    pub(crate) async fn forget(&self, table: &Entry) {
        self.cache.invalidate(&table.digest).await;
        // The cache would otherwise hold dozens of replaced versions until its next housekeeping.
        self.cache.run_pending_tasks().await;
    }

    /// A file that cannot be deleted is only an orphan, so failures are logged and not returned.
    pub(crate) async fn delete(&self, files: Vec<Location>) {
        let delete = |file: Location| async move {
            match self.storage.client(&file).delete(file.path()).await {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => tracing::warn!("the unused file {file} was not deleted: {error}"),
            }
        };
        stream::iter(files).for_each_concurrent(DELETES_IN_FLIGHT_MAX, delete).await;
    }
}
