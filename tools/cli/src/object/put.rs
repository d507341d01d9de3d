//! `nilas put`: one PUT for less than a part, else a multipart upload with a bounded number of
//! parts in memory. An upload that fails or is interrupted is aborted, so no parts stay behind.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use hyper::Method;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use nilas_base::{Clock, GIB, MIB};
use nilas_origin::OriginRequest;
use serde::Deserialize;
use tokio::task::JoinSet;

use super::client::{Client, document, request, with_body};
use super::{EndpointArguments, Location, Transfer, header};
use crate::exit::{Exit, Failure, Report, interruption};
use crate::progress::Progress;

/// S3's limit.
const PARTS_MAX: u64 = 10_000;
const PARTS_IN_FLIGHT_MAX: usize = 4;
const SIGNALS_APART_MIN: Duration = Duration::from_millis(200);
const ABORT_TIME_MAX: Duration = Duration::from_secs(30);

#[derive(Args)]
pub(crate) struct PutArguments {
    /// The file to upload, or - for standard input
    file: PathBuf,
    /// s3://BUCKET/KEY; after a bucket or a final "/", the file's name is appended
    object: Location,
    /// The object's Content-Type
    #[arg(long, value_name = "TYPE", default_value = "application/octet-stream")]
    content_type: HeaderValue,
    /// Part size of a multipart upload
    #[arg(long, value_name = "SIZE", default_value = "16MiB", value_parser = parse_part_size)]
    part_size: u64,
    #[command(flatten)]
    endpoint: EndpointArguments,
}

impl PutArguments {
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        let (client, object, clock) = (self.endpoint.client()?, self.target()?, Clock::system());
        let source = Source::open(&self.file, self.part_size)
            .map_err(|error| unreadable(&self.file, &error))?;
        let start = clock.now();
        let first = source.next_part().await?;
        let typed = |method, query| {
            let mut request = request(method, &object, query);
            request.headers.insert(CONTENT_TYPE, self.content_type.clone());
            request
        };
        let bytes = first.len() as u64;
        let transfer = if bytes < source.part_bytes {
            let response = client.send(with_body(typed(Method::PUT, &[]), first)).await?;
            Transfer { bytes, etag: header(&response.headers, "etag") }
        } else {
            let post = typed(Method::POST, &[("uploads", "")]);
            Upload::create(client, object.clone(), post).await?.run(&source, first).await?
        };
        Ok(transfer.report("uploaded", &object, clock.now().since(start), json))
    }

    fn target(&self) -> Result<Location, Failure> {
        let mut object = self.object.clone();
        if object.key.is_empty() || object.key.ends_with('/') {
            let name = self.file.file_name().and_then(|it| it.to_str()).filter(|it| *it != "-");
            object.key += name
                .ok_or_else(|| Exit::InvalidInput.because("give the whole key: s3://BUCKET/KEY"))?;
        }
        Ok(object)
    }
}

fn parse_part_size(text: &str) -> Result<u64, &'static str> {
    let bytes = nilas_config::parse_size(text);
    bytes.filter(|it| (5 * MIB..=5 * GIB).contains(it)).ok_or("expected a size from 5MiB to 5GiB")
}

/// A file or a pipe, read once from start to end.
struct Source<'a> {
    path: &'a Path,
    file: Arc<File>,
    /// Zero for a pipe.
    total_bytes: u64,
    part_bytes: u64,
}

impl Source<'_> {
    fn open(path: &Path, part_bytes: u64) -> io::Result<Source<'_>> {
        let file = match path == Path::new("-") {
            true => File::from(io::stdin().as_fd().try_clone_to_owned()?),
            false => File::open(path)?,
        };
        let total_bytes = file.metadata()?.len();
        let part_bytes = part_bytes.max(total_bytes.div_ceil(PARTS_MAX));
        Ok(Source { path, file: Arc::new(file), total_bytes, part_bytes })
    }

    /// Empty at the end.
    async fn next_part(&self) -> Result<Bytes, Failure> {
        let mut reader = Arc::clone(&self.file).take(self.part_bytes);
        let read = tokio::task::spawn_blocking(move || {
            let mut part = Vec::new();
            part.try_reserve_exact(reader.limit() as usize)?;
            reader.read_to_end(&mut part).map(|_| part.into())
        });
        read.await.expect("reading does not panic").map_err(|error| unreadable(self.path, &error))
    }
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    Exit::InvalidInput.because(format!("cannot read {}: {error}", path.display()))
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Created {
    upload_id: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Completed {
    e_tag: String,
}

/// A multipart upload that has been created.
#[derive(Clone)]
pub(crate) struct Upload {
    client: Client,
    object: Location,
    pub(crate) id: String,
}

impl Upload {
    pub(crate) async fn create(
        client: Client,
        object: Location,
        post: OriginRequest,
    ) -> Result<Upload, Failure> {
        let created: Created = document(client.send(post).await?).await?;
        Ok(Upload { client, object, id: created.upload_id })
    }

    pub(crate) async fn abort(&self) -> Result<(), Failure> {
        self.client
            .send(request(Method::DELETE, &self.object, &[("uploadId", &self.id)]))
            .await
            .map(drop)
    }

    /// Returns the part's ETag.
    pub(crate) async fn put_part(&self, number: u64, body: Bytes) -> Result<String, Failure> {
        Ok(self.clone().send_part(number, body).await?.1.etag.unwrap_or_default())
    }

    async fn run(&self, source: &Source<'_>, first: Bytes) -> Result<Transfer, Failure> {
        let mut result = tokio::select! {
            // Ctrl-C also ends the input of a pipeline, which must not complete the upload.
            biased;
            failure = interruption() => Err(failure),
            result = self.send_parts(source, first) => result,
        };
        if let Err(failure) = &mut result {
            let abort = self.abort();
            let is_aborted = tokio::select! {
                result = tokio::time::timeout(ABORT_TIME_MAX, abort) => matches!(result, Ok(Ok(_))),
                // A second Ctrl-C, but not the same signal sent to both process and group.
                _ = async { tokio::time::sleep(SIGNALS_APART_MIN).await; interruption().await } => false,
            };
            if !is_aborted {
                failure.message += &format!("; multipart upload {} could not be aborted", self.id);
            }
        }
        result
    }

    async fn send_parts(&self, source: &Source<'_>, mut next: Bytes) -> Result<Transfer, Failure> {
        let mut progress = Progress::on_terminal(source.total_bytes);
        let (mut sending, mut etags, mut bytes) = (JoinSet::new(), BTreeMap::new(), 0);
        let mut numbers = 1..=PARTS_MAX;
        loop {
            progress.tell(bytes);
            while !next.is_empty() && sending.len() < PARTS_IN_FLIGHT_MAX {
                let number = numbers.next().ok_or_else(|| {
                    format!("the input needs over {PARTS_MAX} parts; raise --part-size")
                })?;
                sending.spawn(self.clone().send_part(number, next));
                next = source.next_part().await?;
            }
            let Some(sent) = sending.join_next().await else { break };
            let (number, part) = sent.expect("sending does not panic")?;
            etags.insert(number, part.etag.unwrap_or_default());
            bytes += part.bytes;
        }
        Ok(Transfer { bytes, etag: Some(self.complete(etags).await?) })
    }

    async fn send_part(self, number: u64, body: Bytes) -> Result<(u64, Transfer), Failure> {
        let part_number = number.to_string();
        let query = [("partNumber", part_number.as_str()), ("uploadId", self.id.as_str())];
        let put = request(Method::PUT, &self.object, &query);
        let response = self.client.send(with_body(put, body.clone())).await?;
        Ok((number, Transfer { bytes: body.len() as u64, etag: header(&response.headers, "etag") }))
    }

    pub(crate) async fn complete(&self, etags: BTreeMap<u64, String>) -> Result<String, Failure> {
        let part = |(number, etag): (u64, String)| {
            let etag = quick_xml::escape::partial_escape(etag);
            format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>")
        };
        let parts: String = etags.into_iter().map(part).collect();
        let body = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
        let post = request(Method::POST, &self.object, &[("uploadId", &self.id)]);
        let completed: Completed =
            document(self.client.send(with_body(post, body.into())).await?).await?;
        Ok(completed.e_tag)
    }
}
