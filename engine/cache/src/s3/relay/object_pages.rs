//! Pages through a listing around system objects so that its responses say nothing about their names. A page gets as many
//! entries as the origin has put on it, with later ones in place of the hidden ones. Its marker names no hidden entry.
//!
//! Full pages also matter to Arrow and Trino, which list a single key to learn whether a folder exists.

use std::rc::Rc;

use nilas_net::operation::Operation;
use nilas_net::{percent, query};
use nilas_origin::{OriginError, OriginRequest, RequestBody};

use super::forward;
use super::list_filter::{self, ListRoom, Received};
use super::object_list::{self, End, Page};
use crate::s3::request::Request;
use crate::shard::Shard;

/// The most requests that fill one page. A system folder takes up to two.
const REQUESTS_MAX: usize = 256;
/// Starts the node's own continuation tokens. The rest is the key after which the listing goes on, in hexadecimal.
const TOKEN_PREFIX: &str = "nilas-after-1.";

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
            self.replace_revealing_token(&mut page.end).await?;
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

    /// Some origins' tokens, such as Azure's, name the entry that follows the page.
    async fn replace_revealing_token(&mut self, end: &mut End) -> Result<(), OriginError> {
        if end.has_token()
            && let Some(next) = self.page(&end.position(), None, 1).await?
            && let Some(key) = next.end.skip_to
            && self.page_after(&key, 1).await?.is_some()
        {
            end.replace_token(format!("{TOKEN_PREFIX}{}", hex::encode(key)));
        }
        Ok(())
    }

    /// `None` if the origin cannot start a listing after a key, or does not keep its order.
    async fn page_after(&mut self, key: &str, entries: usize) -> Result<Option<Page>, OriginError> {
        let position = [(parameters(self.request).0, key.to_owned())];
        Ok(self.page(&position, Some(key), entries).await?.filter(|page| page.end.follows))
    }

    /// `None` if the origin refuses the request.
    async fn page(
        &mut self,
        position: &[(&'static str, String)],
        after: Option<&str>,
        entries: usize,
    ) -> Result<Option<Page>, OriginError> {
        if position.is_empty() {
            return Ok(None);
        }
        let request = self.request;
        let mut changed = position.to_vec();
        changed.push((parameters(request).1, entries.to_string()));
        let asked = || {
            let asked = forward::origin_request(request, RequestBody::Empty);
            OriginRequest { query_raw: moved(&asked.query_raw, &changed), ..asked }
        };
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

/// The query for the origin, if the client's has a token of the node, or starts within a system folder. Every such start
/// counts as the folder's end, so that not even the time of the response depends on it.
pub(super) fn with_real_start(request: &Request<'_>, query_raw: &str) -> Option<String> {
    let start = parameters(request).0;
    let key = match query::find(query_raw, "continuation-token") {
        Some(token) => {
            let bytes = hex::decode(token.decoded().ok()?.strip_prefix(TOKEN_PREFIX)?).ok()?;
            String::from_utf8(bytes).ok()?
        }
        None => {
            let key = query::find(query_raw, start)?.decoded().ok()?;
            is_hidden(request, &key).then(|| key.into_owned())?
        }
    };
    let end = object_list::end_of_folder(&key, |it| is_hidden(request, it));
    Some(moved(query_raw, &[(start, end)]))
}

fn is_hidden(request: &Request<'_>, key: &str) -> bool {
    request.sender.grant.protected.contain(request.target.bucket.unwrap_or_default(), key)
}

/// The parameters for the key after which a listing starts, and for the size of its page.
fn parameters(request: &Request<'_>) -> (&'static str, &'static str) {
    match request.classified.operation {
        Operation::ListObjectsV2 => ("start-after", "max-keys"),
        Operation::ListObjects => ("marker", "max-keys"),
        Operation::ListMultipartUploads => ("key-marker", "max-uploads"),
        _ => ("key-marker", "max-keys"),
    }
}

/// The query without its position, and with the `changed` parameters.
fn moved(query_raw: &str, changed: &[(&str, String)]) -> String {
    let is_replaced = |piece: &&str| {
        query::pairs(piece)
            .any(|it| object_list::is_position(&it) || changed.iter().any(|(name, _)| it.is(name)))
    };
    let kept = query_raw.split('&').filter(|piece| !piece.is_empty() && !is_replaced(piece));
    let added = changed.iter().map(|(name, value)| {
        let mut pair = format!("{name}=").into_bytes();
        percent::encode_query(value.as_bytes(), &mut pair);
        String::from_utf8(pair).expect("an encoded query is ASCII")
    });
    kept.map(str::to_owned).chain(added).collect::<Vec<_>>().join("&")
}
