//! The objects at a lake's origin, named by their `s3://` paths.
//! They are read and written there directly, without a node.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt, stream};
use hyper::Method;
use hyper::header::HeaderValue;
use jiff::fmt::rfc2822::DateTimeParser;
use nilas_origin::OriginRequest;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::Result;
use crate::exit::{Exit, Failure};
use crate::object::client::{Client, request, with_body};
use crate::object::{Location, Upload, header, list_page};
use crate::up::offline::Lake;

/// Of a file that is read whole in order to be rewritten. The largest are vector indexes.
const FILE_BYTES_MAX: usize = 4 << 30;
const LARGE_BYTES_MIN: usize = 1 << 20;
/// The least capacity of a large buffer. glibc gives such a block its own mapping, whose unused pages cost nothing and
/// which it frees at once. On the heap, fragmentation made a long copy take half as much memory again.
const MAPPED_BYTES: usize = 33 << 20;
const RETRY_PAUSES: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(2)];

#[derive(Clone)]
pub(super) struct Store {
    client: Client,
    /// The lake's location.
    pub(super) root: String,
}

pub(super) struct Head {
    pub(super) bytes: u64,
    pub(super) etag: String,
    pub(super) modified_ms: Option<i64>,
}

/// An object in a listing, or a folder, which has no size or ETag.
pub(super) struct Listed {
    /// Within the lake.
    pub(super) name: String,
    pub(super) bytes: u64,
    pub(super) etag: String,
}

/// What a write may replace.
#[derive(PartialEq)]
pub(super) enum Condition {
    Any,
    Absent,
    Etag(String),
}

impl Condition {
    pub(super) fn replacing(etag: Option<String>) -> Condition {
        etag.map_or(Condition::Absent, Condition::Etag)
    }

    /// `current` is the ETag of the object, if there is one.
    pub(super) fn holds(&self, current: Option<&str>) -> bool {
        match self {
            Condition::Any => true,
            Condition::Absent => current.is_none(),
            Condition::Etag(etag) => current == Some(etag),
        }
    }
}

/// A JSON object, and the ETag on which a change of it is conditional.
pub(super) struct Stored<T> {
    pub(super) value: T,
    pub(super) etag: String,
}

impl Store {
    pub(super) fn of(lake: &Lake) -> Store {
        Store { client: lake.client.clone(), root: lake.location.clone() }
    }

    pub(super) fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.root)
    }

    /// The inverse of [`Store::path`].
    pub(super) fn name<'a>(&self, path: &'a str) -> Option<&'a str> {
        path.strip_prefix(&self.root)?.strip_prefix('/')
    }

    pub(super) async fn head(&self, path: &str) -> Result<Option<Head>> {
        let object = locate(path)?;
        let response = repeated(|| self.client.send(request(Method::HEAD, &object, &[]))).await;
        let Some(response) = unless_missing(response)? else { return Ok(None) };
        let value = |name| header(&response.headers, name);
        let bytes = value("content-length").and_then(|it| it.parse().ok()).or(response.length);
        let (Some(bytes), Some(etag)) = (bytes, value("etag")) else {
            return Err(format!("the origin reports no size or ETag for {path}").into());
        };
        let modified =
            value("last-modified").and_then(|it| DateTimeParser::new().parse_timestamp(it).ok());
        Ok(Some(Head { bytes, etag, modified_ms: modified.map(|it| it.as_millisecond()) }))
    }

    pub(super) async fn read(&self, path: &str) -> Result<Vec<u8>> {
        Ok(self.get(path, None).await?.value)
    }

    pub(super) async fn get(
        &self,
        path: &str,
        range: Option<Range<u64>>,
    ) -> Result<Stored<Vec<u8>>> {
        repeated(|| self.get_once(path, range.clone())).await
    }

    async fn get_once(&self, path: &str, range: Option<Range<u64>>) -> Result<Stored<Vec<u8>>> {
        let get = request(Method::GET, &locate(path)?, &[]).with_range(range);
        let response = unless_missing(self.client.send(get).await)?.ok_or_else(|| missing(path))?;
        let etag = header(&response.headers, "etag").unwrap_or_default();
        let length = FILE_BYTES_MAX.min(response.length.unwrap_or(0) as usize);
        let is_large = length >= LARGE_BYTES_MIN;
        let mut value =
            Vec::with_capacity(if is_large { length.max(MAPPED_BYTES) } else { length });
        let mut body = response.body;
        while let Some(chunk) = body.next().await.transpose()? {
            if value.len() + chunk.len() > FILE_BYTES_MAX {
                return Err(damaged(path, format!("it has more than {FILE_BYTES_MAX} bytes")));
            }
            value.extend_from_slice(&chunk);
        }
        Ok(Stored { value, etag })
    }

    /// Returns the new ETag.
    pub(super) async fn put(
        &self,
        path: &str,
        content: Bytes,
        condition: &Condition,
    ) -> Result<String> {
        let etag = repeated(|| self.put_once(path, &content, condition)).await;
        etag.map_err(not_written)?.ok_or_else(|| changed_by_another(path))
    }

    /// `None` if the condition does not hold.
    async fn put_once(
        &self,
        path: &str,
        content: &Bytes,
        condition: &Condition,
    ) -> Result<Option<String>> {
        let put = request(Method::PUT, &locate(path)?, &[]);
        let put = match condition {
            Condition::Any => put,
            Condition::Absent => with_header(put, "if-none-match", "*"),
            Condition::Etag(etag) => with_header(put, "if-match", etag),
        };
        match self.client.send(with_body(put, content.clone())).await {
            Ok(response) => Ok(Some(header(&response.headers, "etag").unwrap_or_default())),
            Err(failure) if *condition == Condition::Any => Err(failure),
            Err(failure) => match self.get_once(path, None).await {
                // Only the response was lost.
                Ok(stored) if stored.value == *content => Ok(Some(stored.etag)),
                Ok(stored) if !condition.holds(Some(&stored.etag)) => Ok(None),
                // SeaweedFS counts a folder of this name as an object, even an empty one.
                Err(absence)
                    if absence.exit == Exit::NotFound
                        && *condition == Condition::Absent
                        && failure.message.contains(": 412 PreconditionFailed") =>
                {
                    Box::pin(self.put_once(path, content, &Condition::Any)).await
                }
                _ => Err(failure),
            },
        }
    }

    pub(super) async fn begin_upload(&self, path: &str) -> Result<Upload> {
        let object = locate(path)?;
        let post = request(Method::POST, &object, &[("uploads", "")]);
        Upload::create(self.client.clone(), object, post).await
    }

    pub(super) async fn delete(&self, name: &str) -> Result<()> {
        let object = locate(&self.path(name))?;
        let delete = || self.client.send(request(Method::DELETE, &object, &[]));
        unless_missing(repeated(delete).await).map(drop)
    }

    /// Reads one of the lake's JSON objects, unless its format is newer than `version_max`.
    pub(super) async fn read_json<T: DeserializeOwned>(
        &self,
        name: &str,
        version_max: u64,
    ) -> Result<Option<Stored<T>>> {
        let path = self.path(name);
        let Some(Stored { value, etag }) = unless_missing(self.get(&path, None).await)? else {
            return Ok(None);
        };
        Ok(Some(Stored { value: parse_json(&path, &value, version_max)?, etag }))
    }

    /// Returns the new ETag.
    pub(super) async fn put_json(
        &self,
        name: &str,
        value: &impl Serialize,
        condition: &Condition,
    ) -> Result<String> {
        let json = serde_json::to_vec(value).expect("all keys are strings");
        self.put(&self.path(name), json.into(), condition).await
    }

    /// All objects whose names begin with `prefix`.
    pub(super) fn list_all(
        &self,
        prefix: &str,
    ) -> impl Stream<Item = Result<Listed>> + Unpin + use<> {
        self.list(prefix, &[])
    }

    /// The same, but a folder is one name that ends with a slash.
    pub(super) fn list_folder(
        &self,
        prefix: &str,
    ) -> impl Stream<Item = Result<Listed>> + Unpin + use<> {
        self.list(prefix, &[("delimiter", "/")])
    }

    fn list(
        &self,
        prefix: &str,
        options: &'static [(&'static str, &'static str)],
    ) -> impl Stream<Item = Result<Listed>> + Unpin + use<> {
        let first = Some((self.clone(), self.path(prefix), None::<String>));
        let pages = stream::try_unfold(first, move |next| async move {
            let Some((store, path, token)) = next else { return Ok::<_, Failure>(None) };
            let (root, at) = (locate(&store.path(""))?.key, locate(&path)?);
            let list = || async {
                let mut page = Vec::new();
                let next = list_page(&store.client, &at, options, token.clone(), |kind, entry| {
                    let is_folder_marker = kind == "object" && entry.name.ends_with('/');
                    if let Some(name) = entry.name.strip_prefix(&root).filter(|_| !is_folder_marker)
                    {
                        let (bytes, etag) =
                            (entry.size.unwrap_or(0), entry.etag.unwrap_or_default());
                        page.push(Ok::<_, Failure>(Listed { name: name.to_owned(), bytes, etag }));
                    }
                    Ok(())
                })
                .await?;
                Ok((page, next))
            };
            let (page, next) = repeated(list).await?;
            Ok(Some((stream::iter(page), next.map(|next| (store, path, Some(next))))))
        });
        Box::pin(pages.try_flatten())
    }
}

/// The client repeats only throttled requests, but one broken connection should not end a copy of a million files.
async fn repeated<T, F: Future<Output = Result<T>>>(attempt: impl Fn() -> F) -> Result<T> {
    for pause in RETRY_PAUSES {
        match attempt().await {
            Err(failure) if !is_local(&failure) => tokio::time::sleep(pause).await,
            result => return result,
        }
    }
    attempt().await
}

pub(super) fn parse_json<T: DeserializeOwned>(
    path: &str,
    json: &[u8],
    version_max: u64,
) -> Result<T> {
    let json = json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json);
    let value: Value = serde_json::from_slice(json).map_err(|it| damaged(path, it))?;
    check_version(path, &value, version_max)?;
    serde_json::from_value(value).map_err(|it| damaged(path, it))
}

pub(super) fn check_version(path: &str, json: &Value, version_max: u64) -> Result<()> {
    match json["version"].as_u64().filter(|it| !(1..=version_max).contains(it)) {
        Some(version) => {
            Err(format!("{path} has the format version {version}; upgrade nilas").into())
        }
        None => Ok(()),
    }
}

fn locate(path: &str) -> Result<Location> {
    path.parse().map_err(|_| Exit::InvalidInput.because(format!("{path} is not in a bucket")))
}

fn with_header(mut request: OriginRequest, name: &'static str, value: &str) -> OriginRequest {
    let value = HeaderValue::from_str(value).expect("it is an ID or another header's value");
    request.headers.insert(name, value);
    request
}

pub(super) fn unless_missing<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(failure) if failure.exit == Exit::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// `None` if the object is missing or cannot be used.
pub(super) fn unless_damaged<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(failure) if is_damage(&failure) => Ok(None),
        result => result.map(Some),
    }
}

pub(super) fn is_damage(failure: &Failure) -> bool {
    matches!(failure.exit, Exit::NotFound | Exit::InvalidInput)
}

/// A write that finds no bucket or upload must not pass for a source's object that was deleted.
pub(super) fn not_written(failure: Failure) -> Failure {
    let exit = if failure.exit == Exit::NotFound { Exit::Failed } else { failure.exit };
    exit.because(format!("cannot write to the destination: {}", failure.message))
}

pub(super) fn missing(path: &str) -> Failure {
    Exit::NotFound.because(format!("{path} is missing"))
}

pub(super) fn damaged(path: &str, cause: impl std::fmt::Display) -> Failure {
    Exit::InvalidInput.because(format!("{path} cannot be used: {cause}"))
}

/// Whether a failure concerns one table or database, so that the others can still be copied.
pub(super) fn is_local(failure: &Failure) -> bool {
    matches!(failure.exit, Exit::NotFound | Exit::InvalidInput | Exit::Denied)
}

pub(super) fn changed_by_another(path: &str) -> Failure {
    format!("another process has changed {path}; run only one command on a destination at a time")
        .into()
}
