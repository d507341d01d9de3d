//! ListObjects. Continuation tokens wrap the service's own. `object_store` reads names as paths, which lose
//! a final slash and cannot hold `a//b`, so names pass through it in hexadecimal.

use nilas_net::Code;
use object_store::ListResult;
use object_store::list::{PaginatedListOptions, PaginatedListResult};
use object_store::path::Path;

use super::store::{Store, bare_etag, modified_at};
use super::transport::{Amendment, ResponseKind};
use crate::s3_api::call::Call;
use crate::s3_api::failure::{Outcome, refused, refused_because};
use crate::s3_api::list::{Ask, Listed, Page};
use crate::{OriginAnswer, OriginError};

/// The most requests that fill one page. The services may return short or empty pages.
const PAGE_REQUESTS_MAX: usize = 16;
/// Bytes of prefix, delimiter and marker together; the library panics on a URL over 64 KiB.
const QUERY_BYTES_MAX: usize = 8 << 10;
/// A private-use character that marks the start of an encoded name.
const ENCODED_MARK: char = '\u{e000}';

pub(super) async fn list_objects(store: &Store, call: &Call) -> Outcome<OriginAnswer> {
    let ask = Ask::of(call)?;
    if ask.prefix.len() + ask.delimiter.len() + ask.after.len() > QUERY_BYTES_MAX {
        return Err(refused(Code::KeyTooLongError));
    }
    let given = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    let resumes = ask.is_v2 && call.parameter("continuation-token").is_some();
    let (mut token, after) =
        if resumes { (given(&ask.after), None) } else { (None, given(&ask.after)) };
    let mut page = Page::default();
    if ask.entries_max == 0 {
        return check_bucket(store).await.map(|()| page.response(call, &ask));
    }
    for _ in 0..PAGE_REQUESTS_MAX {
        let options = PaginatedListOptions {
            offset: after.clone().filter(|_| token.is_none()),
            page_token: token,
            delimiter: given(&ask.delimiter).map(Into::into),
            max_keys: Some(ask.entries_max as usize - page.entries()),
            ..PaginatedListOptions::default()
        };
        let listed = list_page(store, given(&ask.prefix).as_deref(), options).await?;
        append(&mut page, &listed.result, after.as_deref().unwrap_or_default())?;
        token = listed.page_token;
        if token.is_none() || page.entries() >= ask.entries_max as usize {
            break;
        }
    }
    page.next = match token {
        Some(_) if !ask.is_v2 => Some(next_marker(&page)?),
        token => token,
    };
    Ok(page.response(call, &ask))
}

/// Whether the bucket exists and may be listed.
pub(super) async fn check_bucket(store: &Store) -> Outcome<()> {
    let options = PaginatedListOptions { max_keys: Some(1), ..PaginatedListOptions::default() };
    list_page(store, None, options).await.map(drop)
}

async fn list_page(
    store: &Store,
    prefix: Option<&str>,
    options: PaginatedListOptions,
) -> Outcome<PaginatedListResult> {
    let amendment = Amendment { response: ResponseKind::Listing, ..Amendment::default() };
    store.run(amendment, store.api.list_paginated(prefix, options)).await
}

/// Azure's offset is inclusive, and both services repeat a common prefix that is given as the offset.
fn append(page: &mut Page, listed: &ListResult, after: &str) -> Outcome<()> {
    for meta in &listed.objects {
        let key = decode_name(&meta.location)?;
        if key.as_str() > after {
            page.objects.push(Listed {
                key,
                etag: bare_etag(meta.e_tag.as_deref())?,
                bytes: meta.size,
                modified: modified_at(meta),
            });
        }
    }
    for prefix in &listed.common_prefixes {
        page.common_prefixes.extend(Some(decode_name(prefix)?).filter(|prefix| prefix != after));
    }
    Ok(())
}

fn next_marker(page: &Page) -> Outcome<String> {
    let last = page.objects.last().map(|object| &object.key).max(page.common_prefixes.last());
    let message =
        "The origin returns only empty pages. Use ListObjectsV2, which can continue after them.";
    last.cloned().ok_or_else(|| refused_because(Code::InvalidRequest, message))
}

/// A listing of either service with every name encoded. XML text never holds a `<`.
pub(super) fn encode_listing(xml: &[u8]) -> Vec<u8> {
    let encode = |piece: &str| match piece.split_once('>') {
        Some((tag @ ("Key" | "Name" | "Prefix"), text)) => {
            format!("{tag}>{ENCODED_MARK}{}", hex::encode(text))
        }
        // Azure percent-encodes names that XML cannot hold.
        Some((r#"Name Encoded="true""#, text)) => {
            let name = nilas_net::query::decode(text).unwrap_or(text.into());
            format!("Name>{ENCODED_MARK}{}", hex::encode(&*quick_xml::escape::escape(name)))
        }
        _ => piece.to_owned(),
    };
    String::from_utf8_lossy(xml).split('<').map(encode).collect::<Vec<_>>().join("<").into_bytes()
}

fn decode_name(path: &Path) -> Result<String, OriginError> {
    let decode = || {
        let text = hex::decode(path.as_ref().strip_prefix(ENCODED_MARK)?).ok()?;
        Some(quick_xml::escape::unescape(std::str::from_utf8(&text).ok()?).ok()?.into_owned())
    };
    decode().ok_or_else(|| OriginError::broken("a name in its listing cannot be read"))
}
