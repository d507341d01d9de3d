//! The objects at a lake's origin, named by their `s3://` paths.
//! Each object that is written carries a tag, by which a later run knows that it need not be written again.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt, stream};
use hyper::Method;
use hyper::header::HeaderValue;
use nilas_engine::origin::OriginRequest;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Result;
use super::catalog::{OBJECT as CATALOG_OBJECT, VERSION_WITH_VIEWS};
use crate::exit::{Exit, Failure};
use crate::object::client::{Client, request, with_body};
use crate::object::{Location, Upload, header, list_page};
use crate::up::offline::Lake;

/// Azure allows no hyphen in the name.
const TAG_HEADER: &str = "x-amz-meta-nilascopy";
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
    pub(super) tag: Option<String>,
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

    pub(super) async fn head(&self, path: &str) -> Result<Option<Head>> {
        let object = locate(path)?;
        let response = repeated(|| self.client.send(request(Method::HEAD, &object, &[]))).await;
        let Some(response) = unless_missing(response)? else { return Ok(None) };
        let value = |name| header(&response.headers, name);
        let bytes = value("content-length").and_then(|it| it.parse().ok()).or(response.length);
        let (Some(bytes), Some(etag)) = (bytes, value("etag")) else {
            return Err(format!("the origin reports no size or ETag for {path}").into());
        };
        Ok(Some(Head { bytes, etag, tag: value(TAG_HEADER) }))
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
        let mut get = request(Method::GET, &locate(path)?, &[]);
        if let Some(Range { start, end }) = range {
            get = with_header(get, "range", &format!("bytes={start}-{}", end - 1));
        }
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

    pub(super) async fn write(&self, path: &str, content: Bytes, tag: &str) -> Result<()> {
        let object = locate(path)?;
        let put = || with_header(request(Method::PUT, &object, &[]), TAG_HEADER, tag);
        repeated(|| self.client.send(with_body(put(), content.clone()))).await.map(drop)
    }

    pub(super) async fn begin_upload(&self, path: &str, tag: &str) -> Result<Upload> {
        let object = locate(path)?;
        let post = with_header(request(Method::POST, &object, &[("uploads", "")]), TAG_HEADER, tag);
        Upload::create(self.client.clone(), object, post).await
    }

    pub(super) async fn delete(&self, name: &str) -> Result<()> {
        let delete = request(Method::DELETE, &locate(&self.path(name))?, &[]);
        unless_missing(self.client.send(delete).await).map(drop)
    }

    /// Reads one of the lake's JSON objects. Only the catalog's state has a format version after 1.
    pub(super) async fn read_json<T: DeserializeOwned>(
        &self,
        name: &str,
    ) -> Result<Option<Stored<T>>> {
        let path = self.path(name);
        let Some(Stored { value, etag }) = unless_missing(self.get(&path, None).await)? else {
            return Ok(None);
        };
        let json = value.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&value);
        let value: serde_json::Value =
            serde_json::from_slice(json).map_err(|it| damaged(&path, it))?;
        let newest = if name == CATALOG_OBJECT { VERSION_WITH_VIEWS } else { 1 };
        if let Some(version) = value["version"].as_u64().filter(|it| !(1..=newest).contains(it)) {
            return Err(format!("{path} has the format version {version}; upgrade nilas").into());
        }
        Ok(Some(Stored {
            value: serde_json::from_value(value).map_err(|it| damaged(&path, it))?,
            etag,
        }))
    }

    /// Replaces the version `etag` of a JSON object, or creates the object. Returns the new ETag.
    pub(super) async fn swap_json(
        &self,
        name: &str,
        value: &impl Serialize,
        etag: Option<&str>,
    ) -> Result<String> {
        let path = self.path(name);
        let json = Bytes::from(serde_json::to_vec(value).expect("all keys are strings"));
        let (condition, operand) = etag.map_or(("if-none-match", "*"), |etag| ("if-match", etag));
        let put = with_header(request(Method::PUT, &locate(&path)?, &[]), condition, operand);
        match self.client.send(with_body(put, json.clone())).await {
            Ok(response) => Ok(header(&response.headers, "etag").unwrap_or_default()),
            Err(failure) => match self.get(&path, None).await {
                // Only the response was lost.
                Ok(stored) if stored.value == json => Ok(stored.etag),
                Ok(stored) if Some(stored.etag.as_str()) != etag => Err(changed_by_another(&path)),
                _ => Err(failure),
            },
        }
    }

    /// The names within the lake of all objects that begin with `prefix`, in order.
    pub(super) fn list_all(
        &self,
        prefix: &str,
    ) -> impl Stream<Item = Result<String>> + Unpin + use<> {
        self.list(prefix, &[])
    }

    /// The same, but a folder is one name that ends with a slash.
    pub(super) fn list_folder(
        &self,
        prefix: &str,
    ) -> impl Stream<Item = Result<String>> + Unpin + use<> {
        self.list(prefix, &[("delimiter", "/")])
    }

    fn list(
        &self,
        prefix: &str,
        options: &'static [(&'static str, &'static str)],
    ) -> impl Stream<Item = Result<String>> + Unpin + use<> {
        let first = Some((self.clone(), self.path(prefix), None::<String>));
        let pages = stream::try_unfold(first, move |next| async move {
            let Some((store, path, token)) = next else { return Ok::<_, Failure>(None) };
            let (root, mut names) = (locate(&store.path(""))?.key, Vec::<Result<String>>::new());
            let token = list_page(&store.client, &locate(&path)?, options, token, |kind, entry| {
                let is_folder_marker = kind == "object" && entry.name.ends_with('/');
                let name = entry.name.strip_prefix(&root).filter(|_| !is_folder_marker);
                names.extend(name.map(|it| Ok(it.to_owned())));
                Ok(())
            })
            .await?;
            Ok(Some((stream::iter(names), token.map(|token| (store, path, Some(token))))))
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

fn locate(path: &str) -> Result<Location> {
    path.parse().map_err(|_| Exit::InvalidInput.because(format!("{path} is not in a bucket")))
}

fn with_header(mut request: OriginRequest, name: &'static str, value: &str) -> OriginRequest {
    let value =
        HeaderValue::from_str(value).expect("it is a number, an ID or another header's value");
    request.headers.insert(name, value);
    request
}

pub(super) fn unless_missing<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(failure) if failure.exit == Exit::NotFound => Ok(None),
        result => result.map(Some),
    }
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
