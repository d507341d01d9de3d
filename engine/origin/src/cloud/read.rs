//! GetObject and HeadObject. Conditions and ranges are evaluated by S3's rules against the version that
//! the service returns. A usual read is one request; the others are a HEAD, then a GET of that version.

use http::header::{
    ACCEPT_ENCODING, ETAG, IF_MATCH, IF_NONE_MATCH, IF_RANGE, IF_UNMODIFIED_SINCE, RANGE,
};
use http::{HeaderValue, Method};
use nilas_base::ByteRange;
use nilas_net::Code;
use nilas_net::range::{RangeForm, SingleRange, parse_range};
use object_store::{GetOptions, GetRange, ObjectMeta};

use super::attributes::from_attributes;
use super::error::refusal_code;
use super::store::{Store, bare_etag, modified_at};
use super::transport::ResponseKind;
use crate::s3_api::call::Call;
use crate::s3_api::described::{ObjectHead, ObjectMetadata};
use crate::s3_api::failure::{Outcome, refused_because};
use crate::s3_api::read::{check_read, read_response};
use crate::{AnswerBody, OriginAnswer};

/// A version of an object, and some of its bytes.
pub(super) struct Fetched {
    pub(super) meta: ObjectMeta,
    metadata: ObjectMetadata,
    range: ByteRange,
    pub(super) body: AnswerBody,
}

impl Fetched {
    pub(super) fn head(&self) -> ObjectHead<'_> {
        ObjectHead {
            metadata: &self.metadata,
            bytes: self.meta.size,
            modified: modified_at(&self.meta),
        }
    }
}

pub(super) async fn fetch(store: &Store, key: &str, options: GetOptions) -> Outcome<Fetched> {
    let (path, mut amendment) = store.locate(key)?;
    amendment.response = ResponseKind::Object;
    if !store.is_azure {
        // Otherwise GCS decompresses objects stored as gzip, and ignores the range.
        amendment.headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
    }
    let result = store.run(amendment, store.api.get_opts(&path, options)).await?;
    let body = store.transport.state().download.take().expect("the exchange succeeded");
    let metadata = from_attributes(bare_etag(result.meta.e_tag.as_deref())?, &result.attributes);
    Ok(Fetched {
        meta: result.meta,
        metadata,
        range: ByteRange::new(result.range.start, result.range.end),
        body,
    })
}

pub(super) async fn fetch_head(store: &Store, key: &str) -> Outcome<Fetched> {
    fetch(store, key, GetOptions { head: true, ..GetOptions::default() }).await
}

pub(super) async fn read_object(store: &Store, call: &Call) -> Outcome<OriginAnswer> {
    check_read(call)?;
    let object = match first_request(call, store.is_azure) {
        None => fetch_head(store, &call.key).await?,
        Some(options) => {
            let fetched = fetch(store, &call.key, options).await;
            match refusal_code(&fetched) {
                Some(Code::NotModified) => return Ok(not_modified(call)),
                Some(Code::InvalidRange) => fetch_head(store, &call.key).await?,
                _ => return respond(store, call, fetched?).await,
            }
        }
    };
    respond(store, call, Fetched { range: ByteRange::new(0, 0), ..object }).await
}

/// Responds for this version, fetching its bytes unless they came with it.
async fn respond(store: &Store, call: &Call, mut object: Fetched) -> Outcome<OriginAnswer> {
    let (answer, range) = read_response(call, object.head())?;
    let Some(range) = range else { return Ok(answer) };
    if range != object.range {
        let options =
            GetOptions { range: Some((range.start..range.end).into()), ..GetOptions::default() };
        let again = fetch(store, &call.key, options).await;
        let replaced = || {
            refused_because(
                Code::ServiceUnavailable,
                "The object was replaced during the read. Try again.",
            )
        };
        if refusal_code(&again) == Some(Code::InvalidRange) {
            return Err(replaced());
        }
        let again = again?;
        if again.metadata.etag != object.metadata.etag || again.range != range {
            return Err(replaced());
        }
        object = again;
    }
    Ok(OriginAnswer { body: object.body, ..answer })
}

/// The GET to begin with; `None` where a HEAD has to come first, or is enough.
fn first_request(call: &Call, is_azure: bool) -> Option<GetOptions> {
    if call.method == Method::HEAD || call.headers.contains_key(IF_RANGE) {
        return None;
    }
    let range = match call.headers.get(RANGE).map(|range| parse_range(range.as_bytes())) {
        Some(RangeForm::Single(range)) => Some(service_range(range, is_azure)?),
        _ => None,
    };
    Some(GetOptions {
        range,
        if_none_match: revalidated_etag(call).map(str::to_owned),
        ..GetOptions::default()
    })
}

/// Azure has no suffix ranges, and both services read offsets as signed numbers.
fn service_range(range: SingleRange, is_azure: bool) -> Option<GetRange> {
    let (range, largest) = match range {
        SingleRange::FromTo { first, last } => {
            (GetRange::Bounded(first..last.saturating_add(1)), last)
        }
        SingleRange::From { first } => (GetRange::Offset(first), first),
        SingleRange::Last { length } if is_azure || length == 0 => return None,
        SingleRange::Last { length } => (GetRange::Suffix(length), length),
    };
    i64::try_from(largest).is_ok().then_some(range)
}

/// The ETag of a single strong `If-None-Match`, if no other condition takes precedence. The service
/// can evaluate such a condition itself.
fn revalidated_etag(call: &Call) -> Option<&str> {
    let etag = call.headers.get(IF_NONE_MATCH)?.to_str().ok()?;
    let is_overridden =
        call.headers.contains_key(IF_MATCH) || call.headers.contains_key(IF_UNMODIFIED_SINCE);
    (etag.starts_with('"') && !etag.contains(',') && !is_overridden).then_some(etag)
}

fn not_modified(call: &Call) -> OriginAnswer {
    let etag = call.headers.get(IF_NONE_MATCH).map(|etag| (ETAG, etag.clone()));
    OriginAnswer::empty(304, etag.into_iter().collect())
}
