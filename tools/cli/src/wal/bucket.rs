//! The objects of an archive as the command line reaches them: through a node's S3 port, or at the origin itself.
//! A stream uploads past the cache, so objects that can change, or that may just have appeared, are read past it too.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use hyper::header::{HeaderValue, IF_NONE_MATCH, ORIGIN};
use jiff::Timestamp;
use nilas_base::human_duration;
use nilas_origin::{ListEntry, OriginAnswer, OriginRequest};
use nilas_wal::archive::{Location, MARKER_BYTES_MAX, MARKER_NAME, Marker};

use crate::exit::{Exit, Failure};
use crate::object::client::{Client, request, with_body};
use crate::object::{self, EndpointArguments};

/// The largest segment.
pub(super) const FILE_BYTES_MAX: usize = 1 << 30;

/// Where an object is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Cache,
    Origin,
}

/// An object in a listing.
#[derive(Clone, Copy)]
pub(super) struct Listed {
    pub(super) bytes: u64,
    /// By the origin's clock, which may round it down to a second.
    pub(super) modified: Option<Timestamp>,
}

/// Objects by their names within the archive.
pub(super) type Listing = BTreeMap<String, Listed>;

#[derive(Clone)]
pub(super) struct Archive {
    client: Client,
    pub(super) location: Location,
    /// How long a read may wait for its response, if the client's own limit is too long.
    response_time_max: Option<Duration>,
}

impl Archive {
    pub(super) fn new(
        endpoint: &EndpointArguments,
        location: Location,
    ) -> Result<Archive, Failure> {
        Ok(Archive { client: endpoint.client()?, location, response_time_max: None })
    }

    /// For a caller that has another source to turn to, and tries again by itself.
    pub(super) fn fail_fast(&mut self, response_time_max: Duration) {
        self.response_time_max = Some(response_time_max);
        self.client.repeats = false;
    }

    fn object(&self, name: impl Display) -> object::Location {
        object::Location { bucket: self.location.bucket.clone(), key: self.location.key(name) }
    }

    fn request(&self, method: Method, name: impl Display) -> OriginRequest {
        request(method, &self.object(name), &[])
    }

    /// `None` if the object or the bucket does not exist.
    pub(super) async fn read(
        &self,
        name: impl Display,
        source: Source,
        bytes_max: usize,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let mut request = self.request(Method::GET, &name);
        if source == Source::Origin {
            // A node relays every request that has this header.
            request.headers.insert(ORIGIN, HeaderValue::from_static("null"));
        }
        let OriginAnswer { mut body, length, .. } =
            match self.in_time(self.client.send(request)).await {
                Err(failure) if failure.exit == Exit::NotFound => return Ok(None),
                result => result?,
            };
        let mut content = Vec::with_capacity(bytes_max.min(length.unwrap_or(0) as usize));
        while let Some(chunk) = self.in_time(async { Ok(body.next().await.transpose()?) }).await? {
            if content.len() + chunk.len() > bytes_max {
                let location = &self.location;
                return Err(format!("{location}/{name} is damaged: it is far too long").into());
            }
            content.extend_from_slice(&chunk);
        }
        Ok(Some(content))
    }

    async fn in_time<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let Some(limit) = self.response_time_max else { return work.await };
        tokio::time::timeout(limit, work).await.unwrap_or_else(|_| {
            let (location, limit) = (&self.location, human_duration(limit));
            Err(Exit::Unreachable.because(format!("{location} did not respond within {limit}")))
        })
    }

    /// Fails if the location is not an archive.
    pub(super) async fn marker(&self) -> Result<Marker, Failure> {
        Ok(Marker::decode(&self.marker_object().await?, &self.location)?)
    }

    pub(super) async fn marker_object(&self) -> Result<Vec<u8>, Failure> {
        self.read(MARKER_NAME, Source::Origin, MARKER_BYTES_MAX).await?.ok_or_else(|| {
            let problem =
                format!("{} is not a WAL archive: it has no {MARKER_NAME}", self.location);
            Exit::NotFound.because(format!("{problem}; check the location and --endpoint"))
        })
    }

    /// Creates an object, or returns the content with which it exists. Losing a race for it is a failure.
    pub(super) async fn create(
        &self,
        name: impl Display + Copy,
        content: Bytes,
    ) -> Result<Option<Vec<u8>>, Failure> {
        if let Some(stored) = self.read(name, Source::Origin, FILE_BYTES_MAX).await? {
            return Ok(Some(stored));
        }
        let mut request = self.put_request(name, content);
        request.headers.insert(IF_NONE_MATCH, HeaderValue::from_static("*"));
        self.client.send(request).await.map(|_| None)
    }

    pub(super) async fn write(&self, name: impl Display, content: Bytes) -> Result<(), Failure> {
        self.client.send(self.put_request(name, content)).await.map(drop)
    }

    fn put_request(&self, name: impl Display, content: Bytes) -> OriginRequest {
        with_body(self.request(Method::PUT, name), content)
    }

    pub(super) async fn delete(&self, name: impl Display) -> Result<(), Failure> {
        match self.client.send(self.request(Method::DELETE, name)).await {
            Err(failure) if failure.exit != Exit::NotFound => Err(failure),
            _ => Ok(()),
        }
    }

    /// The objects outside folders whose names sort after `after`.
    pub(super) async fn list_after(&self, after: &str) -> Result<Listing, Failure> {
        let start = self.location.key(after);
        let mut options = vec![("delimiter", "/")];
        options.extend((!after.is_empty()).then_some(("start-after", &start[..])));
        self.list("", &options).await
    }

    /// All objects whose names begin with `prefix`.
    pub(super) async fn list_prefix(&self, prefix: &str) -> Result<Listing, Failure> {
        self.list(prefix, &[]).await
    }

    async fn list(&self, prefix: &str, options: &[(&str, &str)]) -> Result<Listing, Failure> {
        let (folder, mut listing) = (self.location.key(""), Listing::new());
        let add = |_: &str, entry: ListEntry| {
            if let (Some(name), Some(bytes)) = (entry.name.strip_prefix(&folder), entry.size) {
                let modified = entry.last_modified.and_then(|text| text.parse().ok());
                listing.insert(name.to_owned(), Listed { bytes, modified });
            }
            Ok(())
        };
        self.in_time(object::list_objects(&self.client, &self.object(prefix), options, add))
            .await?;
        Ok(listing)
    }
}
