//! The origin of the demo's cluster: an object store in memory that records every byte range it
//! sends, so that the demo need not rely on the nodes' counters. It serves PUT, GET, HEAD and
//! DELETE of objects on loopback, and ignores signatures.

mod write;

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::header::{
    CONTENT_LENGTH, CONTENT_RANGE, ETAG, IF_MATCH, IF_NONE_MATCH, LAST_MODIFIED, RANGE,
};
use hyper::http::request::Parts;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use nilas_base::ByteRange;
use nilas_net::range::{RangeForm, Resolved, parse_range};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::node::{BUCKET, FIRST_BYTE_LATENCY_MS, OriginCounts};
use write::error;

/// Clients require the header; the ETag is what tells versions apart.
const MODIFIED_AT: &str = "Thu, 01 Jan 2026 00:00:00 GMT";
const DATA_FILE_SUFFIX: &str = ".parquet";

/// The origin. It serves until its runtime ends; clones share the objects.
#[derive(Clone)]
pub(super) struct CountingOrigin {
    pub(super) address: SocketAddr,
    store: Arc<Mutex<Store>>,
    upload_bytes_per_second: Option<u64>,
    are_data_files_paused: watch::Sender<bool>,
}

#[derive(Default)]
struct Store {
    objects: BTreeMap<String, Object>,
    counts: OriginCounts,
}

struct Object {
    bytes: Bytes,
    etag: String,
    sent: Vec<ByteRange>,
}

impl CountingOrigin {
    /// Starts it on a free port. Without a rate, an upload takes only the first-byte latency.
    pub(super) async fn start(upload_bytes_per_second: Option<u64>) -> io::Result<CountingOrigin> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let origin = CountingOrigin::new(listener.local_addr()?, upload_bytes_per_second);
        let shared = origin.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let _ = stream.set_nodelay(true);
                let origin = shared.clone();
                let service = service_fn(move |request| origin.clone().serve(request));
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        });
        Ok(origin)
    }

    fn new(address: SocketAddr, upload_bytes_per_second: Option<u64>) -> CountingOrigin {
        let (store, are_data_files_paused) = Default::default();
        CountingOrigin { address, store, upload_bytes_per_second, are_data_files_paused }
    }

    /// While this is set, PUTs of Parquet files wait. One whose connection closes is dropped.
    pub(super) fn pause_data_files(&self, is_paused: bool) {
        self.are_data_files_paused.send_replace(is_paused);
    }

    /// The Parquet files in a folder of the bucket, by their paths within it.
    pub(super) fn data_files(&self, folder: &str) -> BTreeMap<String, Bytes> {
        let (store, prefix) = (self.store(), format!("/{BUCKET}/{folder}/"));
        let files = store.objects.iter().filter(|(path, _)| path.ends_with(DATA_FILE_SUFFIX));
        files
            .filter_map(|(path, it)| Some((path.strip_prefix(&prefix)?.into(), it.bytes.clone())))
            .collect()
    }

    /// The requests that it has received and the body bytes that it has sent.
    pub(super) fn counts(&self) -> OriginCounts {
        self.store().counts
    }

    /// The number of bytes sent so far, or an error that names an object with a byte that was sent twice.
    pub(super) fn check_each_byte_sent_once(&self) -> Result<u64, String> {
        let mut distinct_bytes = 0;
        for (path, object) in &mut self.store().objects {
            if let Some(ByteRange { start, end }) = first_overlap(&mut object.sent) {
                let last = end - 1;
                return Err(format!("the origin sent bytes {start}-{last} of {path} twice"));
            }
            distinct_bytes += object.sent.iter().map(|range| range.len()).sum::<u64>();
        }
        Ok(distinct_bytes)
    }

    async fn serve(
        self,
        request: Request<Incoming>,
    ) -> Result<Response<Full<Bytes>>, Box<dyn Error + Send + Sync>> {
        let (request, body) = request.into_parts();
        // Receiving and hashing the body count towards its transfer time.
        let latency = tokio::time::sleep(Duration::from_millis(FIRST_BYTE_LATENCY_MS));
        let body = Object::new(body.collect().await?.to_bytes());
        let transfer =
            self.upload_bytes_per_second.map_or(0.0, |rate| body.bytes.len() as f64 / rate as f64);
        tokio::time::sleep_until(latency.deadline() + Duration::from_secs_f64(transfer)).await;
        if request.method == Method::PUT && request.uri.path().ends_with(DATA_FILE_SUFFIX) {
            self.are_data_files_paused.subscribe().wait_for(|is_paused| !is_paused).await?;
        }
        let response = self.store().respond(&request, body)?;
        Ok(response.map(Full::new))
    }

    fn store(&self) -> MutexGuard<'_, Store> {
        self.store.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Store {
    fn respond(&mut self, request: &Parts, body: Object) -> hyper::http::Result<Response<Bytes>> {
        self.counts.requests += 1;
        let path = request.uri.path();
        let is_plain_object = request.uri.query().is_none() && path.trim_matches('/').contains('/');
        match (&request.method, is_plain_object) {
            (&Method::PUT, true) => self.put(request, body),
            (&Method::DELETE, true) => self.delete(path),
            (&Method::GET | &Method::HEAD, true) => {
                let Some(object) = self.objects.get_mut(path) else {
                    return error(StatusCode::NOT_FOUND, "NoSuchKey");
                };
                let response = object.read(request)?;
                self.counts.bytes += response.body().len() as u64;
                Ok(response)
            }
            _ => error(StatusCode::NOT_IMPLEMENTED, "NotImplemented"),
        }
    }
}

impl Object {
    fn read(&mut self, request: &Parts) -> hyper::http::Result<Response<Bytes>> {
        let (headers, length) = (&request.headers, self.bytes.len() as u64);
        let response =
            Response::builder().header(ETAG, &self.etag).header(LAST_MODIFIED, MODIFIED_AT);
        if headers.get(IF_MATCH).is_some_and(|etag| *etag != self.etag) {
            return empty(StatusCode::PRECONDITION_FAILED);
        }
        if headers.get(IF_NONE_MATCH).is_some_and(|etag| *etag == self.etag) {
            return response.status(StatusCode::NOT_MODIFIED).body(Bytes::new());
        }
        let range = headers.get(RANGE).map_or(RangeForm::Absent, |it| parse_range(it.as_bytes()));
        let (response, range) = match range.resolve(length) {
            Resolved::Whole => (response, ByteRange::new(0, length)),
            Resolved::Slice(range) => {
                let span = format!("bytes {}-{}/{length}", range.start, range.end - 1);
                (response.status(StatusCode::PARTIAL_CONTENT).header(CONTENT_RANGE, span), range)
            }
            _ => return empty(StatusCode::RANGE_NOT_SATISFIABLE),
        };
        let response = response.header(CONTENT_LENGTH, range.len());
        if request.method == Method::HEAD {
            return response.body(Bytes::new());
        }
        self.sent.push(range);
        response.body(self.bytes.slice(range.start as usize..range.end as usize))
    }
}

fn empty(status: StatusCode) -> hyper::http::Result<Response<Bytes>> {
    Response::builder().status(status).body(Bytes::new())
}

/// The first bytes that two of the ranges have in common. Sorts the ranges.
fn first_overlap(ranges: &mut [ByteRange]) -> Option<ByteRange> {
    ranges.sort_unstable_by_key(|range| range.start);
    let pair = ranges.windows(2).find(|pair| pair[1].start < pair[0].end)?;
    Some(ByteRange::new(pair[1].start, pair[0].end.min(pair[1].end)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_that_is_sent_twice_fails_the_check() {
        let address = (Ipv4Addr::LOCALHOST, 0).into();
        let origin = CountingOrigin::new(address, None);
        let send = |method: &str, range: &str| {
            let request = Request::builder().method(method).uri("/lake/a").header(RANGE, range);
            let (request, ()) = request.body(()).unwrap().into_parts();
            origin.store().respond(&request, Object::new("0123456789".into())).unwrap().into_body()
        };
        send("PUT", "");
        assert_eq!(send("GET", "bytes=-4"), "6789");
        assert_eq!(send("GET", "bytes=2-5"), "2345");
        send("HEAD", "bytes=0-9");
        assert_eq!(origin.check_each_byte_sent_once(), Ok(8));
        send("GET", "bytes=0-2");
        let error = origin.check_each_byte_sent_once().unwrap_err();
        assert_eq!(error, "the origin sent bytes 2-2 of /lake/a twice");
        assert_eq!((origin.counts().requests, origin.counts().bytes), (5, 11));
    }
}
