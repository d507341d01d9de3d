//! One table's files for one caller, as an `ObjectStore` whose paths are `bucket/key`.
//! Every request goes to the node's S3 endpoint, whatever endpoint a catalog or a location names.

use std::error::Error;
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt};
use nilas_base::{HashMap, Monotonic};
use nilas_catalog_client::Locations;
use nilas_http::Transport;
use nilas_iceberg::naming::has_write_once_name;
use nilas_origin::SigningKey;
use nilas_service::access::Mode;
use object_store::aws::AmazonS3;
use object_store::client::HttpClient;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult, UploadPart,
};

use super::create_only::CreateOnly;
use super::permits::{Holder, Permits, Subject};
use super::versions::{Authority, ConfirmedVersions, FileVersion, Revalidating};
use crate::caller::NodeKey;
use crate::error::{ErrorKind, QueryError, Result};

const DELETES_IN_FLIGHT_MAX: usize = 16;
/// Reads of one byte, each of which may wait for the origin.
pub(crate) const CHECKS_IN_FLIGHT_MAX: usize = 32;
/// Ends the message for a missing file, which stays recognisable when other errors quote it.
const MISSING_FILE: &str =
    "does not exist; if its snapshot has just expired, run the statement again";
const OVERWRITTEN_FILE: &str = "was overwritten while it was in use; run the statement again";

/// The node that serves the files.
pub(super) struct Node {
    pub(super) url: String,
    pub(super) locations: Locations,
    pub(super) transport: Transport,
    pub(super) permits: Permits,
}

/// A key for the paths that begin with `prefix`.
#[derive(Clone)]
pub(super) struct StorageKey {
    pub(super) prefix: String,
    /// The node credential, if it is one. Its scope is checked here too, because a cache hit does not reach the node.
    pub(super) scope: Option<NodeKey>,
    pub(super) key: SigningKey,
    pub(super) holder: Holder,
}

/// Made for each load of a table. Clones share their clients and versions.
#[derive(Clone)]
pub(super) struct TableStore {
    node: Arc<Node>,
    /// The first that covers a path is used.
    keys: Arc<[StorageKey]>,
    clients: Arc<Mutex<Clients>>,
    versions: Arc<ConfirmedVersions>,
    is_create_only: bool,
}

/// By the index of the key, and the bucket.
type Clients = HashMap<(usize, String), AmazonS3>;

impl TableStore {
    pub(super) fn new(node: Arc<Node>, keys: Vec<StorageKey>) -> TableStore {
        TableStore {
            node,
            keys: keys.into(),
            clients: Arc::default(),
            versions: Arc::default(),
            is_create_only: false,
        }
    }

    /// The same store, whose multipart uploads replace no object.
    pub(super) fn create_only(&self) -> TableStore {
        TableStore { clients: Arc::default(), is_create_only: true, ..self.clone() }
    }

    /// The path of a location in table metadata.
    pub(super) fn path(&self, location: &str) -> Result<Path> {
        let (bucket, key) =
            self.node.locations.object(location).ok_or_else(|| not_served(location))?;
        let text = format!("{bucket}/{key}");
        // `Path` drops a trailing slash, which would name another object.
        let path = Path::parse(&text).ok().filter(|path| path.as_ref() == text);
        path.ok_or_else(|| {
            ErrorKind::Unsupported.error(format!(
                "the location {location:?} has an empty segment, a dot segment or a control \
                 character, which is not supported"
            ))
        })
    }

    /// The same, if the caller may access the file.
    pub(super) fn permitted_path(&self, location: &str) -> Result<Path> {
        let path = self.path(location)?;
        self.select(&path)?;
        Ok(path)
    }

    /// Fails unless the node has lately let the caller read the file, or does so now. Returns the end of the permit.
    pub(super) async fn authorise(&self, path: &Path) -> Result<Monotonic> {
        let (permits, holder) = (&self.node.permits, self.holder(path)?);
        if let Some(end) = permits.find(holder, Subject::File(path.as_ref())) {
            return Ok(end);
        }
        let end = permits.next_end(holder);
        self.get_range(path, 0..1).boxed().await?;
        Ok(end)
    }

    /// The same for the files at `locations`, which `set` identifies. A repeated call costs one lookup, so it does not
    /// check the scope of an access key for each file.
    pub(super) async fn authorise_all(&self, set: &[u8; 32], locations: &[String]) -> Result<()> {
        let Some(first) = locations.first() else { return Ok(()) };
        let (permits, holder) = (&self.node.permits, self.holder(&self.path(first)?)?);
        if permits.find(holder, Subject::Files(set)).is_some() {
            return Ok(());
        }
        // Alone, so that a new vended key costs one request if the caller has permits for the other files.
        let mut end = self.authorise(&self.path(first)?).await?;
        let check =
            |index: usize| async move { self.authorise(&self.path(&locations[index])?).await };
        let mut checks = futures::stream::iter(1..locations.len())
            .map(check)
            .buffer_unordered(CHECKS_IN_FLIGHT_MAX);
        while let Some(other) = checks.try_next().await? {
            end = end.min(other);
        }
        permits.record(holder, Subject::Files(set), end);
        Ok(())
    }

    /// The version of a file for this load of the table. Unless the file is write-once, the first call asks.
    pub(super) async fn version(&self, path: &Path, authority: Authority) -> Result<FileVersion> {
        if has_write_once_name(path.as_ref()) {
            return Ok(FileVersion::WriteOnce);
        }
        if let Some(version) = self.versions.find(path, authority) {
            return Ok(version);
        }
        // Unlike a HEAD, this also gives a permit, and its errors have a code.
        let mut options = GetOptions::new().with_range(Some(0..1_u64));
        options.extensions.insert(authority);
        let response = self.get_opts(path, options).await?;
        let version = FileVersion::of(&response.meta);
        // An unread body would close the connection.
        response.bytes().boxed().await?;
        if !self.versions.record(path, version, authority) {
            return Err(overwritten(path));
        }
        Ok(version)
    }

    fn holder(&self, path: &Path) -> Result<&Holder> {
        Ok(&self.keys[self.select(path)?.0].holder)
    }

    /// A whole file, or exactly the range.
    pub(super) async fn read(&self, path: &Path, range: Option<Range<u64>>) -> Result<Bytes> {
        let Some(range) = range else { return Ok(self.get(path).await?.bytes().await?) };
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let bytes = self.get_range(path, range.clone()).await?;
        if bytes.len() as u64 != range.end - range.start {
            return Err(too_short(path));
        }
        Ok(bytes)
    }

    /// As much of the range as the file has, and the file's ETag, which is empty if the node sends none.
    pub(super) async fn read_tagged(
        &self,
        path: &Path,
        range: Range<u64>,
    ) -> object_store::Result<(Bytes, String)> {
        let response = self.get_opts(path, GetOptions::new().with_range(Some(range))).await?;
        let etag = response.meta.e_tag.clone().unwrap_or_default();
        Ok((response.bytes().await?, etag))
    }

    /// The index of the key for a path, and the path's bucket and key.
    fn select<'a>(&self, path: &'a Path) -> Result<(usize, &'a str, &'a str)> {
        let text: &str = path.as_ref();
        // The bucket becomes part of a URL without being encoded.
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        let parts = text.split_once('/').filter(|(bucket, _)| bucket.bytes().all(is_plain));
        let (bucket, key) = parts.ok_or_else(|| not_served(text))?;
        let index = self.keys.iter().position(|it| {
            text.starts_with(&it.prefix)
                && it.scope.as_ref().is_none_or(|it| it.allows(bucket, key, Mode::ReadOnly))
        });
        let index = index.ok_or_else(|| {
            ErrorKind::Forbidden.error(format!(
                "the table refers to the file {text}, which is outside what this caller's storage \
                 credentials cover"
            ))
        })?;
        Ok((index, bucket, key))
    }

    /// The client for a path's bucket, and the key within it.
    pub(super) fn route(&self, path: &Path) -> object_store::Result<(AmazonS3, Path)> {
        let (index, bucket, key) = self.select(path).map_err(wrap)?;
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        let slot = (index, bucket.to_owned());
        if let Some(client) = clients.get(&slot) {
            return Ok((client.clone(), Path::parse(key)?));
        }
        let SigningKey { access_key, secret_key, session_token } = &self.keys[index].key;
        let mut builder = self
            .node
            .transport
            .s3_client(&self.node.url)
            .with_bucket_name(bucket)
            .with_access_key_id(access_key)
            .with_secret_access_key(secret_key)
            .with_disable_bulk_delete(true);
        if let Some(token) = session_token {
            builder = builder.with_token(token);
        }
        let transport = Revalidating(HttpClient::new(self.node.transport.clone()));
        builder = match self.is_create_only {
            true => builder.with_http_connector(CreateOnly(HttpClient::new(transport))),
            false => builder.with_http_connector(transport),
        };
        let client = builder.build()?;
        clients.insert(slot, client.clone());
        Ok((client, Path::parse(key)?))
    }

    /// The objects whose paths begin with `folder` and a slash.
    fn list_folder(
        &self,
        folder: Path,
    ) -> object_store::Result<BoxStream<'static, object_store::Result<ObjectMeta>>> {
        // A key covers what lies in a folder, and not the folder's own path.
        let (client, _) = self.route(&Path::parse(format!("{folder}/-"))?)?;
        let (bucket, prefix) = folder.as_ref().split_once('/').unwrap_or((folder.as_ref(), ""));
        let (store, bucket, prefix) = (self.clone(), bucket.to_owned(), Path::parse(prefix)?);
        let objects = client.list(Some(&prefix)).map(move |object| -> object_store::Result<_> {
            let object = object.map_err(|error| match error {
                object_store::Error::InvalidPath { source } => {
                    wrap(ErrorKind::Internal.error(format!("{folder} cannot be listed: {source}")))
                }
                error => store.explain(&folder, error),
            })?;
            let location = Path::parse(format!("{bucket}/{}", object.location))?;
            Ok(ObjectMeta { location, ..object })
        });
        Ok(objects.boxed())
    }

    /// Gives the failure of a request its kind. A missing object stays `NotFound`.
    pub(super) fn explain(&self, path: &Path, error: object_store::Error) -> object_store::Error {
        if QueryError::find(&error).is_some() {
            return error;
        }
        if let object_store::Error::NotFound { .. } = error {
            let source = ErrorKind::Internal.error(format!("the file {path} {MISSING_FILE}"));
            return object_store::Error::NotFound { path: path.to_string(), source: source.into() };
        }
        let causes = std::iter::successors(Some(&error as &dyn Error), |&error| error.source());
        let cause = causes.last().map(ToString::to_string).unwrap_or_default();
        let is_vended = self.keys.iter().any(|key| key.scope.is_none());
        let has_code = |code: &str| cause.contains(&format!("<Code>{code}</Code>"));
        let is_refused = matches!(
            error,
            object_store::Error::PermissionDenied { .. }
                | object_store::Error::Unauthenticated { .. }
        );
        let url = &self.node.url;
        wrap(if is_vended && (has_code("InvalidAccessKeyId") || has_code("InvalidToken")) {
            ErrorKind::Forbidden.error(format!(
                "the credentials that the catalog vended for {path} were not accepted; the node \
                 and this process need the same auth.session_secret"
            ))
        } else if is_vended && has_code("ExpiredToken") {
            ErrorKind::Forbidden.error(format!(
                "the credentials that the catalog vended for {path} expired during the statement; \
                 run it again, split it, or have the catalog vend credentials that last longer"
            ))
        } else if is_refused || has_code("ExpiredToken") {
            ErrorKind::Forbidden.error(format!("access to {path} was refused: {}", summary(&cause)))
        } else if has_code("InvalidRange") {
            too_short(path)
        } else {
            ErrorKind::Unavailable.error(format!(
                "the request for {path} to the node at {url} (query.node) failed: {}",
                summary(&cause)
            ))
        })
    }
}

/// The code and message of an S3 error, or else the whole text. The rest of an error can name keys.
fn summary(cause: &str) -> String {
    let element = |name: &str| {
        let (_, rest) = cause.split_once(&format!("<{name}>"))?;
        Some(rest.split_once('<')?.0)
    };
    match element("Code") {
        Some(code) => format!("{code}: {}", element("Message").unwrap_or_default()),
        None => cause.to_owned(),
    }
}

/// Whether a table's metadata names a file that does not exist.
pub(crate) fn is_missing_file(error: &QueryError) -> bool {
    error.kind == ErrorKind::Internal && error.message.contains(MISSING_FILE)
}

/// Whether a read may succeed once outdated entries have left the caches.
pub(crate) fn is_stale_read(error: &QueryError) -> bool {
    is_missing_file(error)
        || (error.kind == ErrorKind::Unavailable && error.message.contains(OVERWRITTEN_FILE))
}

pub(super) fn overwritten(path: &Path) -> QueryError {
    ErrorKind::Unavailable.error(format!("the file {path} {OVERWRITTEN_FILE}"))
}

pub(super) fn not_served(location: &str) -> QueryError {
    ErrorKind::Unsupported.error(format!(
        "the location {location} is not in a bucket that the node serves; check buckets.allow"
    ))
}

pub(super) fn too_short(path: &Path) -> QueryError {
    ErrorKind::Internal.error(format!("the file {path} is shorter than the table's metadata says"))
}

fn wrap(error: QueryError) -> object_store::Error {
    object_store::Error::Generic { store: "node", source: error.into() }
}

fn not_supported(operation: &str) -> object_store::Error {
    object_store::Error::NotSupported { source: format!("{operation} of a table's files").into() }
}

impl fmt::Debug for TableStore {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "TableStore({})", self.node.url)
    }
}

impl fmt::Display for TableStore {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, formatter)
    }
}

#[async_trait]
impl ObjectStore for TableStore {
    async fn put_opts(
        &self,
        path: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> object_store::Result<PutResult> {
        let (client, key) = self.route(path)?;
        client.put_opts(&key, payload, options).await.map_err(|error| self.explain(path, error))
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> object_store::Result<Box<dyn MultipartUpload>> {
        let (client, key) = self.route(path)?;
        let parts = client.put_multipart_opts(&key, options).await;
        let parts = parts.map_err(|error| self.explain(path, error))?;
        Ok(Box::new(Upload { parts, store: self.clone(), path: path.clone() }))
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> object_store::Result<GetResult> {
        let (client, key) = self.route(path)?;
        let (permits, holder) = (&self.node.permits, self.holder(path).map_err(wrap)?);
        // A HEAD does not show that the caller may decrypt the file.
        let permit_end = (!options.head).then(|| permits.next_end(holder));
        let result = client.get_opts(&key, options).await;
        let mut result = result.map_err(|error| self.explain(path, error))?;
        if let Some(end) = permit_end {
            permits.record_read(holder, path.as_ref(), end);
        }
        let confirmed = self.versions.find(path, Authority::Node);
        if confirmed.is_some_and(|it| it != FileVersion::of(&result.meta)) {
            return Err(wrap(overwritten(path)));
        }
        result.meta.location = path.clone();
        Ok(result)
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, object_store::Result<Path>>,
    ) -> BoxStream<'static, object_store::Result<Path>> {
        let store = self.clone();
        let deletes = paths.map_ok(move |path| {
            let store = store.clone();
            async move {
                let (client, key) = store.route(&path)?;
                client.delete(&key).await.map_err(|error| store.explain(&path, error))?;
                Ok(path)
            }
        });
        deletes.try_buffered(DELETES_IN_FLIGHT_MAX).boxed()
    }

    fn list(&self, folder: Option<&Path>) -> BoxStream<'static, object_store::Result<ObjectMeta>> {
        let listing = self.list_folder(folder.cloned().unwrap_or_default());
        listing.unwrap_or_else(|error| futures::stream::iter([Err(error)]).boxed())
    }

    async fn list_with_delimiter(&self, _: Option<&Path>) -> object_store::Result<ListResult> {
        Err(not_supported("a listing by folders"))
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> object_store::Result<()> {
        Err(not_supported("a copy"))
    }
}

/// A multipart upload whose errors have a kind.
#[derive(Debug)]
struct Upload {
    parts: Box<dyn MultipartUpload>,
    store: TableStore,
    path: Path,
}

#[async_trait]
impl MultipartUpload for Upload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        let (store, path) = (self.store.clone(), self.path.clone());
        self.parts.put_part(data).map_err(move |error| store.explain(&path, error)).boxed()
    }

    async fn complete(&mut self) -> object_store::Result<PutResult> {
        self.parts.complete().await.map_err(|error| self.store.explain(&self.path, error))
    }

    async fn abort(&mut self) -> object_store::Result<()> {
        self.parts.abort().await.map_err(|error| self.store.explain(&self.path, error))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use nilas_base::{Clock, Glob, Secret};
    use proptest::prelude::*;

    use super::*;
    use crate::caller::{Caller, Credential};

    fn confined_to(prefix: &str) -> TableStore {
        let locations = Locations { buckets: vec![Glob::new("*")], directory: None };
        let permits = Permits::new(Duration::ZERO, Clock::system());
        let node =
            Node { url: String::new(), locations, transport: Transport::new().unwrap(), permits };
        let caller = Caller { id: "c".into(), credential: Credential::Bearer(Secret::new("t")) };
        let holder = Holder::of_vended_key(&caller, "a");
        let key =
            SigningKey { access_key: "a".into(), secret_key: "s".into(), session_token: None };
        TableStore::new(
            Arc::new(node),
            vec![StorageKey { prefix: prefix.into(), scope: None, key, holder }],
        )
    }

    #[test]
    fn a_location_keeps_its_key_and_stays_within_the_prefix() {
        let store = confined_to("lake/t/");
        assert_eq!(
            store.permitted_path("s3a://lake/t/a=%2F b#c").unwrap().as_ref(),
            "lake/t/a=%2F b#c"
        );
        for (location, kind) in [
            ("s3://lake/t2/a", ErrorKind::Forbidden),
            ("s3://sea/t/a", ErrorKind::Forbidden),
            ("s3://lake/t/../u/a", ErrorKind::Unsupported),
            ("s3://lake/t/a/", ErrorKind::Unsupported),
            ("s3://lake?x/t/a", ErrorKind::Unsupported),
            ("/lake/t/a", ErrorKind::Unsupported),
            ("http://lake/t/a", ErrorKind::Unsupported),
        ] {
            assert_eq!(store.permitted_path(location).unwrap_err().kind, kind, "{location}");
        }
    }

    proptest! {
        #[test]
        fn an_accepted_location_is_not_normalised(rest in "(lake/t/)?[t/.%?]{0,8}") {
            if let Ok(path) = confined_to("lake/t/").permitted_path(&format!("s3://{rest}")) {
                prop_assert_eq!(path.as_ref(), rest.as_str());
                prop_assert!(rest.starts_with("lake/t/") && !rest.split('/').any(|it| it == ".."));
            }
        }
    }
}
