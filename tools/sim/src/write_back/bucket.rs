//! The origin's bucket, as S3 behaves: objects with MD5 ETags, conditional reads and writes, and deletes. It has no
//! time and no faults; `origin` adds those. Listings and multipart uploads have their own modules.
#![expect(clippy::result_large_err, reason = "an error is a response like any other")]

mod listing;
mod multipart;

use std::collections::BTreeMap;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use nilas_net::checksum::{Algorithm, Checksum, checksum};
use nilas_net::query;

use super::xml;
use crate::judge::range::{Wanted, wanted};

pub(crate) use listing::entry_of;
pub(crate) use multipart::{PART_BYTES_MIN, multipart_etag};

/// A request whose body has arrived.
pub(crate) struct Request {
    pub method: Method,
    pub key: Option<String>,
    pub query: String,
    pub headers: HeaderMap,
    pub body: Bytes,
}

/// A response, with the body that a GET would have.
pub(crate) struct Response {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Bytes,
}

/// One stored object.
#[derive(Clone)]
pub(crate) struct Object {
    pub bytes: Bytes,
    pub etag: String,
    /// Its content type and user metadata.
    pub headers: HeaderMap,
}

/// See the module.
#[derive(Default)]
pub(crate) struct Bucket {
    pub objects: BTreeMap<String, Object>,
    pub uploads: BTreeMap<String, multipart::Upload>,
    upload_count: u64,
    /// The keys that were written or deleted, for the caller to take.
    pub changed: Vec<String>,
}

pub(crate) fn md5(bytes: &[u8]) -> Checksum {
    checksum(Algorithm::Md5, bytes)
}

pub(crate) fn etag_of(bytes: &[u8]) -> String {
    format!("\"{}\"", md5(bytes).hex())
}

pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

impl Request {
    pub(crate) fn parameter(&self, name: &str) -> Option<String> {
        Some(query::find(&self.query, name)?.decoded().ok()?.into_owned())
    }

    fn header(&self, name: &str) -> Option<&str> {
        header(&self.headers, name)
    }

    fn stored_headers(&self) -> HeaderMap {
        let is_stored =
            |name: &HeaderName| name == "content-type" || name.as_str().starts_with("x-amz-meta-");
        let stored = self.headers.iter().filter(|(name, _)| is_stored(name));
        stored.map(|(name, value)| (name.clone(), value.clone())).collect()
    }
}

impl Response {
    fn empty(status: u16) -> Response {
        Response { status, headers: HeaderMap::new(), body: Bytes::new() }
    }

    fn xml(status: u16, root: &str, content: &str) -> Response {
        let body =
            format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<{root}>{content}</{root}>");
        Response { body: body.into(), ..Response::empty(status) }
            .with("content-type", "application/xml")
    }

    pub(crate) fn error(status: u16, code: &str) -> Response {
        Response::xml(status, "Error", &xml::element("Code", code))
    }

    pub(crate) fn with(mut self, name: &'static str, value: &str) -> Response {
        self.headers.insert(name, HeaderValue::from_str(value).expect("plain text"));
        self
    }
}

impl Bucket {
    /// Carries out a request at one moment.
    pub(crate) fn apply(&mut self, request: &Request) -> Response {
        if request.header("content-md5").is_some_and(|it| it != md5(&request.body).base64()) {
            return Response::error(400, "BadDigest");
        }
        let has = |name| request.parameter(name).is_some();
        let result = match (&request.method, request.key.as_deref()) {
            (&Method::GET, None) if has("versioning") => {
                Ok(Response::xml(200, "VersioningConfiguration", ""))
            }
            (&Method::GET, None) => self.list(request),
            (&Method::HEAD, None) => Ok(Response::empty(200)),
            (&Method::POST, None) if has("delete") => Ok(self.delete_objects(request)),
            (&Method::POST, Some(key)) if has("uploads") => Ok(self.create_upload(key, request)),
            (_, Some(key)) if has("uploadId") => self.continue_upload(key, request),
            (&Method::GET | &Method::HEAD, Some(key)) => self.get(key, request),
            (&Method::PUT, Some(key)) => self.put(key, request),
            (&Method::DELETE, Some(key)) => self.check_conditions(key, request).map(|()| {
                self.set(key, None);
                Response::empty(204)
            }),
            _ => Err(Response::error(501, "NotImplemented")),
        };
        result.unwrap_or_else(|error| error)
    }

    fn set(&mut self, key: &str, object: Option<Object>) {
        match object {
            Some(object) => self.objects.insert(key.to_owned(), object),
            None => self.objects.remove(key),
        };
        self.changed.push(key.to_owned());
    }

    fn check_conditions(&self, key: &str, request: &Request) -> Result<(), Response> {
        let failed = || Err(Response::error(412, "PreconditionFailed"));
        match (self.objects.get(key), request.header("if-match")) {
            (None, Some(_)) => Err(Response::error(404, "NoSuchKey")),
            (Some(object), Some(etag)) if object.etag != etag => failed(),
            (Some(_), _) if request.header("if-none-match") == Some("*") => failed(),
            _ => Ok(()),
        }
    }

    fn put(&mut self, key: &str, request: &Request) -> Result<Response, Response> {
        self.check_conditions(key, request)?;
        let (bytes, etag) = (request.body.clone(), etag_of(&request.body));
        let response = Response::empty(200).with("etag", &etag);
        self.set(key, Some(Object { bytes, etag, headers: request.stored_headers() }));
        Ok(response)
    }

    fn get(&self, key: &str, request: &Request) -> Result<Response, Response> {
        let object = self.objects.get(key).ok_or_else(|| Response::error(404, "NoSuchKey"))?;
        if request.header("if-match").is_some_and(|etag| etag != object.etag) {
            return Err(Response::error(412, "PreconditionFailed"));
        }
        let (headers, body) = (object.headers.clone(), object.bytes.clone());
        let whole = Response { status: 200, headers, body }
            .with("etag", &object.etag)
            .with("last-modified", "Wed, 01 Jan 2025 00:00:00 GMT");
        if request.header("if-none-match") == Some(&object.etag) {
            return Ok(Response { status: 304, body: Bytes::new(), ..whole });
        }
        let length = object.bytes.len() as u64;
        match wanted(request.header("range"), length) {
            Wanted::Whole => Ok(whole),
            Wanted::Slice(slice) => {
                let body = whole.body.slice(slice.start as usize..slice.end as usize);
                let range = format!("bytes {}-{}/{length}", slice.start, slice.end - 1);
                Ok(Response { status: 206, body, ..whole }.with("content-range", &range))
            }
            Wanted::Nothing => Err(Response::error(416, "InvalidRange")
                .with("content-range", &format!("bytes */{length}"))),
        }
    }

    fn delete_objects(&mut self, request: &Request) -> Response {
        let (body, mut deleted) = (String::from_utf8_lossy(&request.body), String::new());
        for key in xml::elements(&body, "Object").iter().filter_map(|it| xml::text(it, "Key")) {
            self.set(&key, None);
            deleted += &format!("<Deleted>{}</Deleted>", xml::element("Key", &key));
        }
        Response::xml(200, "DeleteResult", &deleted)
    }
}
