//! ListObjects, both versions, under a write-back policy: the owners' dirty keys merged into the origin's listing.
//! The owners are asked first, so a key that is uploaded meanwhile appears in at least one of the two.
//! A request that cannot be merged exactly flushes its prefix and is then served by the origin alone.

mod dirty;
mod merge;
mod order;
mod owners;
mod page;
mod query;
mod walk;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use http::header::ACCEPT_ENCODING;
use nilas_ec::mutation::Mutation;
use nilas_net::{Code, S3Error};
use nilas_origin::{OriginAnswer, OriginError, OriginRequest, OriginResult, RequestBody};

use crate::response;
use crate::service::Service;
use merge::{Page, Source, Stop, Window};
use page::Envelope;
use query::Query;

pub(crate) use dirty::{Dirty, DirtyQuery, Index};
pub(crate) use owners::Turns;
pub(crate) use query::has_own_token;

/// A page holds a thousand keys of 1 KiB, and XML escaping can make a key six times as long.
const PAGE_BYTES_MAX: usize = 8 << 20;

/// Responds to a ListObjects request whose prefix overlaps a policy, or that carries one of our tokens.
pub(crate) async fn list(
    service: &Rc<Service>,
    request: OriginRequest,
    is_own: bool,
) -> OriginResult {
    let can_rewrite = !request.signer.keeps_proof() && matches!(request.body, RequestBody::Empty);
    let query = Query::parse(&request.query_raw).filter(|_| can_rewrite);
    let Some(query) = query else {
        if has_own_token(&request.query_raw) {
            let message = "The continuation token does not fit this request. Repeat the parameters \
                           and credentials of the first page, or start the listing again.";
            let error = S3Error::because(Code::InvalidArgument, message);
            return Ok(response::error(&error, &request));
        }
        let prefix = query::prefix(&request.query_raw);
        return match service.flush_prefix(&request.bucket, &prefix).await {
            Ok(()) => service.forward(request, is_own).await,
            Err(error) => Ok(response::unavailable(&error, &request)),
        };
    };
    let listing = Listing {
        service,
        request,
        query,
        is_own,
        envelope: RefCell::new(None),
        has_odd_dirty_name: Cell::new(false),
        early_page: Cell::new(None),
    };
    if listing.query.window.max_keys == 0 {
        return listing.origin_only().await;
    }
    match listing.merged().await {
        Ok(answer) => Ok(answer),
        Err(Stop::Failed(result)) => *result,
        Err(Stop::Unmergeable) => {
            let Listing { request, query, .. } = &listing;
            match service.flush_prefix(&request.bucket, &query.window.prefix).await {
                Ok(()) => listing.origin_only().await,
                Err(error) => Ok(response::unavailable(&error, request)),
            }
        }
    }
}

/// One client request in progress.
struct Listing<'a> {
    service: &'a Service,
    request: OriginRequest,
    query: Query,
    is_own: bool,
    /// The headers and other fields of the origin's latest page for the client's prefix.
    envelope: RefCell<Option<Envelope>>,
    has_odd_dirty_name: Cell<bool>,
    /// Only for [`Mutation::ListOriginFirst`].
    early_page: Cell<Option<Page>>,
}

impl Source for Listing<'_> {
    async fn dirty(&self, query: &DirtyQuery) -> Result<Dirty, Stop> {
        let bucket = &self.request.bucket;
        if !self.service.overlaps_policy(bucket, &query.prefix) {
            return Ok(Dirty::default());
        }
        let dirty = owners::dirty_names(self.service, bucket, query).await;
        let dirty = dirty
            .map_err(|error| Stop::failed(Ok(response::unavailable(&error, &self.request))))?;
        let mut names = dirty.objects.names.keys().chain(dirty.tombstones.names.keys());
        if names.any(|name| page::is_odd(name)) {
            self.has_odd_dirty_name.set(true);
        }
        Ok(dirty)
    }

    async fn page(&self, window: Window) -> Result<Page, Stop> {
        match self.early_page.take() {
            Some(page) => Ok(page),
            None => self.fetch(window).await,
        }
    }
}

impl Listing<'_> {
    async fn merged(&self) -> Result<OriginAnswer, Stop> {
        let window = &self.query.window;
        if Mutation::ListOriginFirst.is_planted() {
            let whole = Window { max_keys: merge::KEYS_MAX, ..window.clone() };
            self.early_page.set(Some(self.fetch(whole).await?));
        }
        let page = merge::merge(window, self).await?;
        let envelope = self.envelope.take().expect("a merge reads at least one page");
        if !envelope.can_describe(&self.query, &page, self.has_odd_dirty_name.get()) {
            return Err(Stop::Unmergeable);
        }
        let last = page.entries.last().filter(|_| page.is_truncated);
        let token = last.map(|entry| query::token(&entry.name));
        Ok(envelope.respond(&self.query, &page, token))
    }

    /// The origin's page, with the origin's next token. Only a token of ours needs translating.
    async fn origin_only(self) -> OriginResult {
        if self.query.token.is_none() {
            return self.service.forward(self.request, self.is_own).await;
        }
        let mut page = match self.fetch(self.query.window.clone()).await {
            Ok(page) => page,
            Err(Stop::Failed(result)) => return *result,
            Err(Stop::Unmergeable) => {
                let cause = "the origin's listing is not a valid ListBucketResult document";
                return Err(OriginError::broken(cause));
            }
        };
        page.drop_up_to(&self.query.window.after);
        let mut envelope = self.envelope.take().expect("a page was read");
        let token = envelope.next_token.take();
        Ok(envelope.respond(&self.query, &page, token))
    }

    /// Reads one page from the origin.
    async fn fetch(&self, window: Window) -> Result<Page, Stop> {
        let query_raw = self.query.for_origin(&window);
        let mut request = OriginRequest::for_bucket(http::Method::GET, &self.request.bucket)
            .with_raw_query(query_raw);
        request.path_raw.clone_from(&self.request.path_raw);
        // The client may lack the right to list inside a common prefix, so the node checks those itself.
        let is_for_client = window.prefix == self.query.window.prefix;
        if is_for_client {
            request.signer = self.request.signer.clone();
            request.headers = self.request.headers.clone();
            request.headers.remove(ACCEPT_ENCODING);
        }
        let sent = self.service.forward(request, self.is_own).await;
        let mut answer = match sent {
            Ok(answer) if answer.status == 200 => answer,
            Ok(answer) if answer.status < 500 && !is_for_client => return Err(Stop::Unmergeable),
            other => return Err(Stop::failed(other)),
        };
        let body = self.service.local.collect(&mut answer, PAGE_BYTES_MAX).await;
        let body = body.map_err(|error| Stop::failed(Err(error)))?;
        let (page, envelope) = page::parse(answer.headers, &body).ok_or(Stop::Unmergeable)?;
        if is_for_client {
            self.envelope.replace(Some(envelope));
        }
        Ok(page)
    }
}
