//! An archive as the command line reaches it: through a node's S3 port, or at the origin itself.
//! A stream uploads past the cache, so objects that can change, or that may just have appeared, are read past it too.

use std::collections::BTreeSet;
use std::fmt::Display;

use bytes::Bytes;
use hyper::Method;
use hyper::header::{HeaderValue, IF_NONE_MATCH, ORIGIN};
use nilas_engine::origin::{OriginAnswer, OriginRequest};
use nilas_engine::wal::archive::{Contents, Location, MARKER_BYTES_MAX, MARKER_NAME, Marker};
use nilas_engine::wal::history::{HISTORY_BYTES_MAX, History};
use nilas_engine::wal::name::{FileName, SegmentSize};

use crate::exit::{Exit, Failure};
use crate::object::client::{Client, request, with_body};
use crate::object::{self, EndpointArguments};

/// The largest segment.
const FILE_BYTES_MAX: usize = 1 << 30;

pub(super) struct Archive {
    pub(super) client: Client,
    pub(super) location: Location,
}

impl Archive {
    pub(super) fn new(
        endpoint: &EndpointArguments,
        location: Location,
    ) -> Result<Archive, Failure> {
        Ok(Archive { client: endpoint.client()?, location })
    }

    fn object(&self, name: impl Display) -> object::Location {
        object::Location { bucket: self.location.bucket.clone(), key: self.location.key(name) }
    }

    pub(super) fn request(&self, method: Method, name: impl Display) -> OriginRequest {
        request(method, &self.object(name), &[])
    }

    /// Reads through the cache. `None` if the file or the bucket does not exist.
    pub(super) async fn get(&self, name: FileName) -> Result<Option<OriginAnswer>, Failure> {
        self.find(self.request(Method::GET, name)).await
    }

    /// The same past the cache: a node relays every request that has an `Origin` header.
    pub(super) async fn get_fresh(
        &self,
        name: impl Display,
    ) -> Result<Option<OriginAnswer>, Failure> {
        let mut request = self.request(Method::GET, name);
        request.headers.insert(ORIGIN, HeaderValue::from_static("null"));
        self.find(request).await
    }

    async fn find(&self, request: OriginRequest) -> Result<Option<OriginAnswer>, Failure> {
        match self.client.send(request).await {
            Err(failure) if failure.exit == Exit::NotFound => Ok(None),
            result => result.map(Some),
        }
    }

    async fn read(&self, name: impl Display, bytes_max: usize) -> Result<Option<Vec<u8>>, Failure> {
        match self.get_fresh(name).await? {
            Some(response) => Ok(Some(response.body.collect(bytes_max).await?)),
            None => Ok(None),
        }
    }

    /// Fails if the location is not an archive.
    pub(super) async fn marker(&self) -> Result<Marker, Failure> {
        let location = &self.location;
        let content = self.read(MARKER_NAME, MARKER_BYTES_MAX).await?.ok_or_else(|| {
            let problem = format!("{location} is not a WAL archive: it has no {MARKER_NAME}");
            Exit::NotFound.because(format!("{problem}; check the location and --endpoint"))
        })?;
        Ok(Marker::decode(&content, location)?)
    }

    /// Creates a file, or returns the content with which it exists. Losing a race for it is a failure.
    pub(super) async fn create(
        &self,
        name: impl Display + Copy,
        content: Bytes,
    ) -> Result<Option<Vec<u8>>, Failure> {
        if let Some(stored) = self.read(name, FILE_BYTES_MAX).await? {
            return Ok(Some(stored));
        }
        let mut request = self.request(Method::PUT, name);
        request.headers.insert(IF_NONE_MATCH, HeaderValue::from_static("*"));
        self.client.send(with_body(request, content)).await.map(|_| None)
    }

    /// The files whose names sort after `after`, in order.
    pub(super) async fn list(&self, after: &str) -> Result<Vec<FileName>, Failure> {
        let (folder, start) = (self.object(""), self.location.key(after));
        let mut names = BTreeSet::new();
        let mut options = vec![("delimiter", "/")];
        options.extend((!after.is_empty()).then_some(("start-after", &start[..])));
        let add = |_: &str, entry: object::Entry| {
            names.extend(entry.name.strip_prefix(&folder.key).map(str::to_owned));
            Ok(())
        };
        object::list_objects(&self.client, &folder, &options, add).await?;
        Ok(names.iter().filter_map(|name| name.parse().ok()).collect())
    }

    /// Reads the history files among `files`, as far as they exist.
    pub(super) async fn contents(
        &self,
        size: SegmentSize,
        files: &[FileName],
    ) -> Result<Contents, Failure> {
        let mut contents = Contents::new(size, files.iter().copied());
        for file in files {
            if let FileName::History(timeline) = *file
                && let Some(content) = self.read(file, HISTORY_BYTES_MAX).await?
            {
                let damaged = || format!("{}/{file} is damaged; restore it", self.location);
                contents
                    .add_history(timeline, History::parse(timeline, &content).ok_or_else(damaged)?);
            }
        }
        Ok(contents)
    }
}
