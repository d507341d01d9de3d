//! A bundle is an entry of the code cache as a tar archive in the bucket. This is a Pod's side of it.
//! Packages may be larger than the Pod's memory, so the archive passes through a file in parts.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::path::Path;
use std::time::Duration;

use axum::BoxError;
use nilas_http::Transport;
use object_store::aws::AmazonS3;
use object_store::{GetOptions, ObjectStore, ObjectStoreExt, RetryConfig};
use serde::{Deserialize, Serialize};

use crate::shared::runner::INSIDE;

/// S3 needs at least 5 MiB.
const PART_BYTES: u64 = 8 << 20;
const RETRY_TIME_MAX: Duration = Duration::from_secs(15);

/// Where a bundle is, with credentials for its folder.
#[derive(Serialize, Deserialize)]
pub(crate) struct Bundle {
    pub endpoint: String,
    pub bucket: String,
    pub key: String,
    pub access_key: String,
    pub secret_key: String,
    pub session_token: String,
    /// Another bundle, which is unpacked first.
    pub packages: Option<Box<Bundle>>,
}

impl Bundle {
    /// Has the bundle that a Pod starts with, as JSON.
    pub(crate) const VARIABLE: &str = "NILAS_BUNDLE";

    pub(super) fn from_variable() -> Result<Option<Bundle>, &'static str> {
        let bundle = std::env::var(Self::VARIABLE).ok().map(|json| serde_json::from_str(&json));
        bundle.transpose().map_err(|_| "platform.kubernetes_image must have the platform's version")
    }

    /// Writes a directory as a bundle. Links stay links, as npm needs them.
    pub(crate) fn pack<W: Write>(directory: &Path, into: W) -> io::Result<W> {
        let mut builder = tar::Builder::new(into);
        builder.follow_symlinks(false);
        builder.append_dir_all("", directory)?;
        builder.into_inner()
    }

    /// Unpacks the bundle into [`INSIDE`].
    pub(super) async fn download(&self) -> Result<(), String> {
        let both = async {
            if let Some(packages) = &self.packages {
                packages.fetch().await?;
            }
            self.fetch().await
        };
        both.await.map_err(|error| {
            format!(
                "the Pod cannot fetch its code ({error}); check that Pods can reach {} \
                 (query.node or platform.host)",
                self.endpoint
            )
        })
    }

    async fn fetch(&self) -> Result<(), BoxError> {
        let (store, path) = self.open()?;
        let (object, mut file) = (store.head(&path).await?, temporary_file()?);
        for start in (0..object.size).step_by(PART_BYTES as usize) {
            let range = Some((start..object.size.min(start + PART_BYTES)).into());
            // Two processes may have installed the same packages, and the later one replaces the bundle.
            let options =
                GetOptions { range, if_match: object.e_tag.clone(), ..Default::default() };
            file.write_all(&store.get_opts(&path, options).await?.bytes().await?)?;
        }
        file.rewind()?;
        Ok(tar::Archive::new(BufReader::new(file)).unpack(INSIDE)?)
    }

    /// Stores [`INSIDE`] as the bundle.
    pub(crate) async fn upload(&self) -> Result<(), BoxError> {
        let packed = Self::pack(Path::new(INSIDE), BufWriter::new(temporary_file()?))?;
        let mut file = packed.into_inner()?;
        file.rewind()?;
        let (store, path) = self.open()?;
        let mut upload = store.put_multipart(&path).await?;
        for _ in 0..file.metadata()?.len().div_ceil(PART_BYTES) {
            let mut part = Vec::new();
            (&file).take(PART_BYTES).read_to_end(&mut part)?;
            upload.put_part(part.into()).await?;
        }
        upload.complete().await?;
        Ok(())
    }

    fn open(&self) -> Result<(AmazonS3, object_store::path::Path), BoxError> {
        let builder = Transport::new()?
            .s3_client(&self.endpoint)
            .with_bucket_name(&self.bucket)
            .with_access_key_id(&self.access_key)
            .with_secret_access_key(&self.secret_key)
            .with_token(&self.session_token)
            .with_retry(RetryConfig { retry_timeout: RETRY_TIME_MAX, ..Default::default() });
        Ok((builder.build()?, object_store::path::Path::parse(&self.key)?))
    }
}

/// It has no name, and is not in `/tmp`, which is memory.
fn temporary_file() -> io::Result<File> {
    fs::create_dir_all(INSIDE)?;
    tempfile::tempfile_in(INSIDE)
}
