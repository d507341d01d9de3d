//! A file outside any table that a statement creates, with the caller's own access key.
//!
//! It never replaces an object: tables can import files from anywhere, so no path is known to be safe. Nor may it lie
//! in a table's location, where maintenance would delete it, or where Nilas would take it for its own state.

use nilas_config::Config;
use nilas_service::access::Mode;
use object_store::list::PaginatedListOptions;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt, PutMode};

use super::{Bucket, Lakehouse};
use crate::caller::Caller;
use crate::error::{ErrorKind, QueryError, Result};

/// The limit of S3. It also bounds the folders that are searched for a table.
const KEY_BYTES_MAX: usize = 1024;
/// The objects of a folder `metadata/` that are examined. Nearly all that a table has there give it away.
const METADATA_FILES_MAX: usize = 100;
const METADATA_ENDINGS: [&str; 3] = [".metadata.json", ".metadata.json.gz", "-m0.avro"];

/// A key that was free, and that the caller may write.
pub(crate) struct NewFile {
    bucket: Bucket,
    key: String,
}

/// Each has the form `bucket/key/`.
pub(super) fn reserved_paths(config: &Config) -> Vec<String> {
    let location = &config.platform.location;
    let root = location.split_once("://").map_or(location.as_str(), |(_, path)| path);
    let mut paths = vec![format!("{}/tables", root.trim_end_matches('/'))];
    paths.extend(config.wal.iter().map(|it| format!("{}/{}", it.bucket, it.prefix)));
    paths.extend(config.block.iter().map(|it| format!("{}/{}", it.bucket, it.prefix)));
    paths.extend(
        config.write_back.iter().map(|it| format!("{}/{}", it.layout_bucket, it.layout_key)),
    );
    paths.iter().map(|path| format!("{}/", path.trim_end_matches('/'))).collect()
}

impl Lakehouse {
    /// Checks that the caller may create an object. Nothing is written yet.
    pub(crate) async fn new_file(
        &self,
        caller: &Caller,
        bucket_name: &str,
        key: &str,
    ) -> Result<NewFile> {
        let bucket = self.bucket(caller, bucket_name)?;
        // Some origins take a backslash for a slash.
        if key.len() > KEY_BYTES_MAX || key.contains('\\') {
            let message = format!("a key may have at most {KEY_BYTES_MAX} bytes, and no backslash");
            return Err(ErrorKind::InvalidInput.error(message));
        }
        let url = bucket.url(key);
        if !bucket.key.allows(bucket_name, key, Mode::ReadWrite) {
            return Err(ErrorKind::Forbidden.error(format!("this access key may not write {url}")));
        }
        let path = format!("{}/", bucket.store.path(&url)?);
        let file = NewFile { bucket, key: key.to_owned() };
        if path.contains("/_nilas/")
            || self.reserved_paths.iter().any(|reserved| path.starts_with(reserved.as_str()))
            || file.is_in_table().await?
        {
            return Err(ErrorKind::Forbidden.error(format!(
                "{url} is in a folder of a table or of Nilas itself; choose another folder"
            )));
        }
        file.check_absent().await?;
        Ok(file)
    }
}

impl NewFile {
    /// Fails if the key has been taken.
    pub(crate) async fn check_absent(&self) -> Result<()> {
        match self.bucket.head(&self.key).await? {
            Some(_) => Err(self.taken()),
            None => Ok(()),
        }
    }

    /// Creates the file in one request.
    pub(crate) async fn put(&self, content: Vec<u8>) -> Result<()> {
        let (client, path) = self.bucket.client(&self.key, &self.key)?;
        match client.put_opts(&path, content.into(), PutMode::Create.into()).await {
            Ok(_) => Ok(()),
            Err(object_store::Error::AlreadyExists { .. }) => Err(self.taken()),
            Err(error) => Err(self.bucket.failure(&self.key, error)),
        }
    }

    /// Starts an upload in parts. The file appears only when that is completed, which fails if the key is taken.
    pub(crate) async fn start_upload(&self) -> Result<Box<dyn MultipartUpload>> {
        let store = self.bucket.store.create_only();
        Ok(store.put_multipart(&store.path(&self.bucket.url(&self.key))?).await?)
    }

    /// Goes by the files, so that it also finds dropped tables and those of other catalogs.
    async fn is_in_table(&self) -> Result<bool> {
        let ends: Vec<usize> = self.key.match_indices('/').map(|(index, _)| index + 1).collect();
        for end in [0].into_iter().chain(ends) {
            let folder = format!("{}metadata/", &self.key[..end]);
            let options = PaginatedListOptions {
                delimiter: Some("/".into()),
                max_keys: Some(METADATA_FILES_MAX),
                ..PaginatedListOptions::default()
            };
            let objects = match self.bucket.list(&folder, options).await {
                // The folder lies above the prefixes of the caller's key.
                Err(error) if error.kind == ErrorKind::Forbidden => continue,
                page => page?.result.objects,
            };
            let mut names = objects.iter().filter_map(|object| object.location.filename());
            if names.any(|name| METADATA_ENDINGS.iter().any(|ending| name.ends_with(ending))) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn taken(&self) -> QueryError {
        ErrorKind::Conflict.error(format!(
            "{} already exists, and COPY replaces no file; delete it, or choose another name",
            self.bucket.url(&self.key)
        ))
    }
}
