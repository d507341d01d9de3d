//! `nilas block export`: writes a device or a snapshot from the bucket to a raw, sparse image. Every chunk is
//! verified, and the file gets its name only when it is complete.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use futures_util::{StreamExt, stream};
use hyper::Method;
use nilas_base::ByteRange;
use nilas_block::format::Image;
use nilas_block::{Error, ErrorKind};
use serde_json::json;

use crate::exit::{Exit, Failure, Report, interruption};
use crate::object::client::{Client, request};
use crate::object::{EndpointArguments, Location};
use crate::output::{escape, json_text, size_text};
use crate::progress::Progress;

/// Downloads at a time, of up to 16 MiB each.
const READS_IN_FLIGHT_MAX: usize = 8;
/// More than any pack, head or part of a map.
const OBJECT_BYTES_MAX: usize = 64 << 20;

#[derive(Args)]
pub(crate) struct ExportArguments {
    /// The nodes' block.location: s3://BUCKET/PREFIX
    location: Location,
    /// What to export
    #[arg(value_name = "DEVICE[@SNAPSHOT]")]
    name: String,
    /// The image file, which must not exist
    image: PathBuf,
    #[command(flatten)]
    endpoint: EndpointArguments,
}

impl ExportArguments {
    pub(super) async fn run(self, json: bool) -> Result<Report, Failure> {
        let path = self.image.display();
        if self.image.symlink_metadata().is_ok() {
            return Err(Exit::InvalidInput.because(format!("{path} exists; choose another name")));
        }
        let (size_bytes, data_bytes) = tokio::select! {
            biased;
            failure = interruption() => return Err(failure),
            written = self.write_image() => written?,
        };
        let text = match json {
            true => json_text(&json!({"size_bytes": size_bytes, "data_bytes": data_bytes})),
            false => format!(
                "Exported {} to {path}: {}, with {} of data.",
                escape(&self.name),
                size_text(size_bytes),
                size_text(data_bytes)
            ),
        };
        Ok(text.into())
    }

    /// Returns the image's size, and how much of it is allocated.
    async fn write_image(&self) -> Result<(u64, u64), Failure> {
        let failed = |error: io::Error| format!("cannot write {}: {error}", self.image.display());
        let (client, bucket) = (self.endpoint.client()?, &self.location.bucket);
        let get = async |key, range| {
            download(&client, Location { bucket: bucket.clone(), key }, range).await
        };
        let prefix = format!("{}/", self.location.key.trim_end_matches('/'));
        let image = Image::load(&prefix, &self.name, &get).await.map_err(|error| {
            let mut failure = failure(error);
            if failure.exit == Exit::NotFound {
                failure.message += &format!(". Check that {} is block.location", self.location);
            }
            failure
        })?;
        let folder = self.image.parent().unwrap_or(Path::new("."));
        let file = tempfile::Builder::new().prefix(".nilas-export-").tempfile_in(folder);
        let file = file.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => failed(io::Error::other("its folder does not exist")),
            kind => failed(kind.into()),
        })?;
        file.as_file().set_len(image.size()).map_err(failed)?;
        let mut reads = stream::iter(image.runs())
            .map(async |run| image.read(&run, &get).await.map(|data| (run.offset, data)))
            .buffered(READS_IN_FLIGHT_MAX);
        let (mut progress, mut data_bytes) = (Progress::on_terminal(image.size()), 0);
        while let Some((offset, data)) = reads.next().await.transpose().map_err(failure)? {
            file.as_file().write_all_at(&data, offset).map_err(failed)?;
            data_bytes += data.len() as u64;
            progress.tell(offset + data.len() as u64);
        }
        file.as_file().sync_all().map_err(failed)?;
        file.persist_noclobber(&self.image).map_err(|it| failed(it.error))?;
        Ok((image.size(), data_bytes))
    }
}

/// An object or a range of it; `None` if there is no such object.
async fn download(
    client: &Client,
    object: Location,
    range: Option<ByteRange>,
) -> Result<Option<Bytes>, Error> {
    let request = request(Method::GET, &object, &[]).with_range(range.map(|it| it.start..it.end));
    let body = async {
        Ok::<_, Failure>(client.send(request).await?.body.collect(OBJECT_BYTES_MAX).await?)
    };
    match body.await {
        Ok(bytes) => Ok(Some(bytes.into())),
        Err(Failure { exit: Exit::NotFound, .. }) => Ok(None),
        Err(failure) => Err(Error::new(ErrorKind::Unavailable, failure.message)),
    }
}

fn failure(error: Error) -> Failure {
    let exit = match error.kind {
        ErrorKind::NotFound => Exit::NotFound,
        ErrorKind::Invalid => Exit::InvalidInput,
        _ => Exit::Failed,
    };
    exit.because(error.message)
}
