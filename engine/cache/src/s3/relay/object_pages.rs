//! Pages through a listing around system objects so that its responses say nothing about their names. A page gets as many
//! entries as the origin has put on it, with later ones in place of the hidden ones. Its marker names no hidden entry.
//!
//! Full pages also matter to Arrow and Trino, which list a single key to learn whether a folder exists.

use std::rc::Rc;

use nilas_origin::{OriginError, RequestBody};

use super::forward;
use super::list_filter::{self, ListRoom, Received};
use super::object_list::Page;
use super::page_start::{self, Parameters, is_hidden, parameter_names};
use crate::s3::request::Request;
use crate::shard::Shard;

/// The most requests that fill one page. A system folder takes up to two.
const REQUESTS_MAX: usize = 256;

/// A client's request for a page.
pub(super) struct Pager<'a> {
    pub shard: &'a Rc<Shard>,
    pub request: &'a Request<'a>,
    pub room: &'a mut ListRoom,
}

impl Pager<'_> {
    /// The document for the client, given the origin's response to its request.
    pub(super) async fn complete(&mut self, list: Vec<u8>) -> Result<Vec<u8>, OriginError> {
        let mut page = self.parse(list, None)?;
        // A request that is relayed with the client's signature cannot be changed.
        if !self.request.sender.grant.signer.keeps_proof() {
            self.fill(&mut page).await?;
            let issuer = self.shard.access.page_issuer().ok_or(OriginError::Busy)?;
            let listing = page_start::listing(self.request);
            page.replace_tokens(|token| issuer.seal_page_token(&listing, token));
        }
        Ok(page.into_document())
    }

    async fn fill(&mut self, page: &mut Page) -> Result<(), OriginError> {
        let (wanted, mut can_skip) = (page.shown + page.end.hidden, true);
        for _ in 0..REQUESTS_MAX {
            if !page.end.is_truncated || page.shown >= wanted {
                break;
            }
            let (missing, mut next) = (wanted - page.shown, None);
            if let Some(key) = page.end.skip_to.as_deref().filter(|_| can_skip) {
                next = self.page_after(key, missing).await?;
                can_skip = next.is_some();
            }
            if next.is_none() {
                next = self.page(&page.end.position(), None, missing).await?;
            }
            let Some(next) = next else { break };
            page.append(next);
        }
        // The tokens of an origin that cannot start after a key are not made of keys.
        let is_opaque = page.end.has_token() && !can_skip;
        if page.end.is_truncated && page.end.hidden > 0 && !is_opaque {
            let cause = "its listing does not get past the system objects; list a longer prefix";
            return Err(OriginError::broken(cause));
        }
        Ok(())
    }

    /// `None` if the origin cannot start a listing after a key, or does not keep its order.
    async fn page_after(&mut self, key: &str, entries: usize) -> Result<Option<Page>, OriginError> {
        let position = [(parameter_names(self.request).0, key.to_owned())];
        Ok(self.page(&position, Some(key), entries).await?.filter(|page| page.end.follows))
    }

    /// `None` if the origin refuses the request.
    async fn page(
        &mut self,
        position: &Parameters,
        after: Option<&str>,
        entries: usize,
    ) -> Result<Option<Page>, OriginError> {
        if position.is_empty() {
            return Ok(None);
        }
        let request = self.request;
        let mut changed = position.to_vec();
        changed.push((parameter_names(request).1, entries.to_string()));
        let asked = || forward::origin_request(request, RequestBody::Empty, &changed);
        let answer = self.shard.origin.ask(asked()).await?;
        match list_filter::receive(self.shard, asked, answer, self.room).await? {
            Received::Page(_, list) => self.parse(list, after).map(Some),
            Received::Other(answer) if answer.status >= 500 && answer.status != 501 => {
                Err(OriginError::broken(format!("it responded with {}", answer.status)))
            }
            Received::Other(_) => Ok(None),
        }
    }

    fn parse(&self, list: Vec<u8>, after: Option<&str>) -> Result<Page, OriginError> {
        let page = Page::parse(&list, after, |key| is_hidden(self.request, key));
        page.ok_or_else(list_filter::unparsed)
    }
}
