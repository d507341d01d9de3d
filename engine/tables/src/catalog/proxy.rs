//! The catalog proxy's request handler. Requests are forwarded with the caller's credentials, never
//! with the watcher's. Reads may be served from `cache`. Mutations are written through and never
//! retried.
//!
//! `server` is the listener, `message` has the HTTP rules, `delegation` requests vended keys,
//! `rewrite` changes the responses, and `reuse` gives a caller its earlier credentials again.
//! `versions` tells the node of the commits that loads show.

mod barrier;
mod budget;
mod cache;
mod commit;
mod delegation;
mod message;
mod reuse;
mod rewrite;
mod server;
mod status;
mod versions;

pub use barrier::CommitBarrier;
pub use commit::{CommitFiles, FileBarrier};
pub use server::ProxyServer;
pub(super) use status::ProxyStatus;
pub use status::{ProxyOutcome, ProxyStats};

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http::header::{ETAG, IF_NONE_MATCH, SET_COOKIE};
use http::{Method, Request, StatusCode};
use hyper::body::Incoming;
use nilas_base::{Clock, UnixMillis};
use nilas_catalog_client::{CatalogSettings, Locations, ProxySettings};
use nilas_iceberg::catalog::{Envelope, Resource, TableFolders, TableName};
use nilas_origin::Connector;
use nilas_service::access::SessionIssuer;
use nilas_service::systemd::KeptListeners;
use nilas_service::tls::CurrentAcceptor;

use super::Catalogs;
use super::client::Root;
use super::status::CatalogStatus;
use super::transport::{Bounds, Call, Transport};
use budget::{BodyError, Budget};
use cache::{Cache, Entry};
use message::{ProxyError, Reply};
use reuse::Issued;
use rewrite::Rewriter;

/// A commit lists updates, not files.
const REQUEST_BYTES_MAX: usize = 16 << 20;

/// What proxies need from their node.
pub struct ProxyContext {
    /// Which buckets are the default origin's, the only one that sessions are good for.
    pub routes: nilas_origin::Routes,
    /// The watchers, which are notified of commits.
    pub catalogs: Catalogs,
    /// Issues credentials for the S3 port.
    pub issuer: SessionIssuer,
    /// Which locations the S3 port serves.
    pub places: Locations,
    pub clock: Clock,
    /// `cache.authorisation_ttl`: how long a caller may be given the same vended key again.
    pub authorisation_ttl: Duration,
    /// What commits wait for, if writes may be acknowledged before the origin has them.
    pub barrier: Option<CommitBarrier>,
    /// Makes commits wait only for their own files. They then use `barrier` only if neither their files nor their
    /// tables' folders are known.
    pub file_barrier: Option<FileBarrier>,
    /// Opens the proxies' sockets, or has them from the previous process.
    pub listeners: KeptListeners,
    /// The certificate in force and `tls.handshake_timeout`, if the node has `[tls]`.
    pub tls: Option<(CurrentAcceptor, Duration)>,
}

struct Proxy {
    settings: Arc<CatalogSettings>,
    status: Arc<CatalogStatus>,
    catalogs: Catalogs,
    root: Root,
    transport: Transport,
    rewriter: Option<Rewriter>,
    issuer: SessionIssuer,
    barrier: Option<CommitBarrier>,
    file_barrier: Option<FileBarrier>,
    places: Locations,
    budget: Budget,
    cache: Mutex<Cache<Entry>>,
    /// Kept apart from the responses, so that large metadata does not evict credentials.
    issued: Mutex<Cache<Issued>>,
    ttl: Duration,
    authorisation_ttl: Duration,
    /// The `namespace-separator` that was last returned to clients. Only hints depend on it.
    separator: Mutex<Option<String>>,
    clock: Clock,
}

type Served = Result<(Reply, ProxyOutcome), ProxyError>;

impl Proxy {
    fn new(
        settings: Arc<CatalogSettings>,
        own: &ProxySettings,
        status: Arc<CatalogStatus>,
        context: &ProxyContext,
    ) -> Result<Proxy, String> {
        let connector = Connector::new(settings.ca_bundle.as_deref())?;
        let bounds =
            Bounds { time_max: settings.request_timeout, bytes_max: settings.answer_bytes_max };
        Ok(Proxy {
            root: Root::parse(&settings.url)?,
            transport: Transport::new(connector, bounds, context.clock.clone()),
            rewriter: own.s3_endpoint.as_ref().map(|endpoint| Rewriter::new(endpoint, context)),
            issuer: context.issuer.clone(),
            barrier: context.barrier.clone(),
            file_barrier: context.file_barrier.clone(),
            places: context.places.clone(),
            budget: Budget::new(own.memory_bytes),
            cache: Mutex::new(Cache::new(own.memory_bytes / 2)),
            issued: Mutex::new(Cache::new(own.memory_bytes / 8)),
            authorisation_ttl: context.authorisation_ttl,
            // A commit that bypasses the proxy is then seen within one poll interval, even if the table is not watched.
            ttl: own.ttl.min(settings.poll_interval),
            separator: Mutex::default(),
            catalogs: context.catalogs.clone(),
            clock: context.clock.clone(),
            settings,
            status,
        })
    }

    async fn respond(&self, request: Request<Incoming>) -> Reply {
        let served = self.serve(request).await;
        let (reply, outcome) = served.unwrap_or_else(|error| {
            tracing::debug!(catalog = self.settings.name, "catalog proxy: {error}");
            error.reply()
        });
        self.status.proxy.count(outcome, lock(&self.cache).used_bytes());
        reply
    }

    async fn serve(&self, request: Request<Incoming>) -> Served {
        let (head, body) = request.into_parts();
        let resource = Resource::parse(head.uri.path(), lock(&self.separator).as_deref());
        let resource = resource.ok_or(ProxyError::UnknownPath)?;
        let mut headers = message::upstream_headers(&head.headers)?;
        self.settings.headers.add_tenant_defaults(&mut headers);
        let root = if matches!(resource, Resource::Config) {
            self.root.clone()
        } else {
            self.routes_root()
        };
        let target = root.target(head.uri.path(), head.uri.query().unwrap_or_default());
        let body = self.receive(body).await?;
        let call = Call {
            method: head.method,
            endpoint: self.root.endpoint.clone(),
            target,
            headers,
            body,
        };
        if barrier::is_commit(&call.method, &resource, head.uri.path()) {
            self.pass_barrier(&call, &resource, head.uri.path()).await?;
        }
        if !call.method.is_safe() {
            return self.write_through(&call, &resource).await;
        }
        let is_metadata =
            matches!(resource, Resource::Table(_) | Resource::Tables(_) | Resource::Metadata);
        if !is_metadata || call.method != Method::GET || !call.body.is_empty() {
            let reply = self.send_preferring_keys(&call, &resource).await?;
            return Ok((self.adapt(&call, &resource, reply).await?, ProxyOutcome::Forwarded));
        }
        let (mut entry, outcome) = self.read(call, &resource).await?;
        // A 304 would leave the client with older credentials, which may have expired.
        if entry.usable_until.is_none() {
            message::apply_condition(&head.headers, &mut entry.reply);
        }
        Ok((entry.reply, outcome))
    }

    fn routes_root(&self) -> Root {
        lock(&self.status.proxy.routes_root).as_ref().unwrap_or(&self.root).clone()
    }

    /// A GET from this caller's part of the cache, revalidated or fetched as needed.
    async fn read(
        &self,
        mut call: Call,
        resource: &Resource,
    ) -> Result<(Entry, ProxyOutcome), ProxyError> {
        let key = cache::key(&call, self.issuer.rotations());
        // Read before the request is sent, so that a response that races with a commit is stored as stale.
        let (epoch, now) = (self.status.proxy.epoch(resource), self.clock.now());
        let fresh_until = now.after(self.ttl);
        let mut cached = lock(&self.cache).get(&key).filter(|entry| self.is_usable(entry));
        if let Some(entry) = &cached {
            let is_fresh = entry.epoch == epoch && now < entry.fresh_until;
            if is_fresh && !message::has_directive(&call.headers, "no-cache") {
                return Ok((entry.clone(), ProxyOutcome::Hit));
            }
        }
        cached.take_if(|entry| !self.may_revalidate(entry));
        if let Some(etag) = cached.as_ref().and_then(|entry| entry.upstream_etag.clone()) {
            call.headers.insert(IF_NONE_MATCH, etag);
        }
        // Loads never share a request: one that is in flight may have been answered before a commit.
        let mut reply = self.send_preferring_keys(&call, resource).await?;
        if call.headers.remove(IF_NONE_MATCH).is_some()
            && reply.status() == StatusCode::NOT_MODIFIED
        {
            // Check again, because the credentials have aged during the request.
            if let Some(entry) = cached.filter(|entry| self.may_revalidate(entry)) {
                let entry = Entry { epoch, fresh_until, ..entry };
                lock(&self.cache).insert(key, entry.clone());
                return Ok((entry, ProxyOutcome::Revalidated));
            }
            reply = self.send_preferring_keys(&call, resource).await?;
        }
        lock(&self.cache).remove(&key);
        if let Resource::Table(table) = resource {
            self.compare_with_node(table, &reply).await;
        }
        let upstream_etag = reply
            .headers()
            .get(ETAG)
            .filter(|_| !cache::has_reusable_location(reply.body()))
            .cloned();
        let usable_until = match reply.status() {
            StatusCode::OK => cache::usable_until(reply.body(), self.clock.wall()),
            _ => Some(UnixMillis(0)),
        };
        let is_storable = !message::has_directive(reply.headers(), "no-store")
            && !reply.headers().contains_key(SET_COOKIE)
            && (upstream_etag.is_some() || !self.ttl.is_zero());
        let grant = self.grant(resource, &reply);
        let reply = self.adapt(&call, resource, reply).await?;
        let renew_at = now.after(self.authorisation_ttl);
        let mut entry = Entry { reply, upstream_etag, epoch, fresh_until, usable_until, renew_at };
        if let Some(grant) = grant {
            self.reuse_credentials(key, &call, grant, &mut entry)?;
        } else {
            lock(&self.issued).remove(&key);
        }
        if is_storable && self.is_usable(&entry) {
            lock(&self.cache).insert(key, entry.clone());
        }
        Ok((entry, ProxyOutcome::Miss))
    }

    fn is_usable(&self, entry: &Entry) -> bool {
        entry.usable_until.is_none_or(|end| self.clock.wall() < end)
    }

    fn may_revalidate(&self, entry: &Entry) -> bool {
        let has_credentials = entry.usable_until.is_some();
        !has_credentials || (self.is_usable(entry) && self.clock.now() < entry.renew_at)
    }

    /// The cause is only logged: it may name keys, and the catalog has not authenticated the caller yet.
    async fn pass_barrier(
        &self,
        call: &Call,
        resource: &Resource,
        path: &str,
    ) -> Result<(), ProxyError> {
        let waiting = async {
            if self.wait_for_files(call, resource, path).await? {
                return Ok(());
            }
            let Some(wait) = &self.barrier else { return Ok(()) };
            wait(barrier::location(&call.body, &self.places)).await
        };
        let waited = tokio::time::timeout(barrier::TIME_MAX, waiting).await;
        let late = || Err("earlier writes did not reach the origin in time".to_owned());
        waited.unwrap_or_else(|_| late()).map_err(|cause| {
            tracing::info!(catalog = self.settings.name, "the commit barrier failed: {cause}");
            ProxyError::Barrier
        })
    }

    /// Waits for the files that a commit names, or else for its tables' folders. Returns false if neither are known.
    async fn wait_for_files(
        &self,
        call: &Call,
        resource: &Resource,
        path: &str,
    ) -> Result<bool, String> {
        let Some(wait) = &self.file_barrier else { return Ok(false) };
        let files = CommitFiles::read(resource, &call.body);
        let has_folders = !files.folders.is_empty();
        if files.is_empty() || wait(files).await? {
            return Ok(true);
        }
        let separator = lock(&self.separator).clone();
        let paths = commit::table_paths(resource, path, &call.body, separator.as_deref());
        let Some(paths) = paths else { return Ok(false) };
        let mut folders = Vec::new();
        for path in paths {
            match self.locate(call, &path).await {
                Ok(found) => folders.extend(found.iter().map(str::to_owned)),
                // The commit creates the table, or the catalog is going to refuse it.
                Err(ProxyError::NoLocation(StatusCode::NOT_FOUND)) if has_folders => {}
                Err(_) => return Ok(false),
            }
        }
        if folders.is_empty() {
            return Ok(has_folders);
        }
        wait(CommitFiles::in_folders(folders)).await.map(|_| true)
    }

    /// Invalidates before the client gets the response, and after failures too: a conflict shows that the cached table
    /// is stale, and after a timeout the commit may have happened.
    async fn write_through(&self, call: &Call, resource: &Resource) -> Served {
        let sent = self.send_preferring_keys(call, resource).await;
        let status = sent.as_ref().ok().map(Reply::status);
        if !matches!(status, Some(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)) {
            let is_committed = status.is_some_and(|status| status.is_success());
            self.announce(resource.changed_tables(&call.body), is_committed);
        }
        Ok((self.adapt(call, resource, sent?).await?, ProxyOutcome::Forwarded))
    }

    fn announce(&self, changed: Option<Vec<TableName>>, is_committed: bool) {
        let Some(tables) = changed else { return self.status.proxy.invalidate_all() };
        for table in tables {
            self.status.proxy.invalidate(&table);
            if is_committed {
                self.catalogs.hint(&self.settings.name, table);
            }
        }
    }

    /// Rewrites the catalog's response for the client.
    async fn adapt(
        &self,
        call: &Call,
        resource: &Resource,
        mut reply: Reply,
    ) -> Result<Reply, ProxyError> {
        let is_opaque = matches!(
            resource,
            Resource::Stateless | Resource::Metadata | Resource::SeveralTables | Resource::Other
        );
        if is_opaque || !reply.status().is_success() || reply.body().is_empty() {
            return Ok(reply);
        }
        let body = reply.body().clone();
        let mut envelope = Envelope::parse(&body)?;
        let is_table = envelope.table_version().is_some();
        if self.rewrite(call, resource, &mut envelope).await? {
            *reply.body_mut() =
                self.budget.adopt(envelope.encode()).map_err(ProxyError::Response)?;
        }
        if is_table {
            message::set_table_etag(&mut reply, &call.target);
        }
        Ok(reply)
    }

    /// Returns false if this kind of response is passed on as it is.
    async fn rewrite(
        &self,
        call: &Call,
        resource: &Resource,
        envelope: &mut Envelope<'_>,
    ) -> Result<bool, ProxyError> {
        match (resource, &self.rewriter) {
            (Resource::Config, rewriter) => {
                let config = rewrite::catalog_config(envelope, rewriter.is_some())?;
                let moved = self.root.moved_to(config.uri.as_deref());
                lock(&self.status.proxy.routes_root).get_or_insert(moved);
                *lock(&self.separator) = config.separator;
            }
            (Resource::TableAccess { table_path }, Some(rewriter))
                if rewriter.applies(envelope, None) =>
            {
                // A credential's prefix may be a bare scheme: only the table tells whether it is served here.
                let folders = match self.locate(call, table_path).await {
                    // A staged table cannot be loaded yet.
                    Err(ProxyError::NoLocation(StatusCode::NOT_FOUND)) => None,
                    located => Some(located?),
                };
                rewriter.table(envelope, folders.as_ref(), false)?;
            }
            (Resource::Table(_) | Resource::Tables(_), Some(rewriter)) => {
                let Some(folders) = envelope.table_folders() else { return Ok(false) };
                let is_commit =
                    matches!(resource, Resource::Table(_)) && call.method == Method::POST;
                rewriter.table(envelope, Some(&folders), !is_commit)?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Loads a table with the credentials of `call`, and returns its folders.
    async fn locate(&self, call: &Call, table_path: &str) -> Result<TableFolders, ProxyError> {
        let target = self.routes_root().target(table_path, "snapshots=refs");
        let load = Call { method: Method::GET, target, body: Bytes::new(), ..call.clone() };
        let reply = self.send(&load).await?;
        Envelope::parse(reply.body())?.table_folders().ok_or(ProxyError::NoLocation(reply.status()))
    }

    async fn receive(&self, body: Incoming) -> Result<Bytes, ProxyError> {
        let reading = self.budget.read(body, REQUEST_BYTES_MAX);
        let read = tokio::time::timeout(self.settings.request_timeout, reading).await;
        read.unwrap_or(Err(BodyError::Incomplete)).map_err(ProxyError::Request)
    }

    async fn send(&self, call: &Call) -> Result<Reply, ProxyError> {
        call.target.parse::<http::Uri>().map_err(|_| ProxyError::UnknownPath)?;
        let exchange = async {
            let (response, connection) = self.transport.begin(call).await?;
            let (head, body) = response.into_parts();
            let body = self.budget.read(body, self.settings.answer_bytes_max).await;
            let body = body.map_err(ProxyError::Response)?;
            self.transport.keep(call, connection);
            Ok(message::reply(head.status, &head.headers, body))
        };
        let sent = tokio::time::timeout(self.settings.request_timeout, exchange).await;
        sent.unwrap_or(Err(ProxyError::Timeout))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
