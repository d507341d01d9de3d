//! DeleteObjects on a bucket at the layout's origin. Each key is handled like a single DELETE:
//! its owner logs a tombstone or opens a relayed write. The remaining keys go to the origin in one
//! request, and the results are combined.

mod body;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, stream};
use http::header::ACCEPT_ENCODING;
use nilas_durable::document::{Element, document};
use nilas_net::delete_list::{DeleteList, parse_delete_list};
use nilas_net::error::put_element;
use nilas_net::{Code, S3Error};
use nilas_origin::{OriginAnswer, OriginError, OriginRequest, OriginResult};

use crate::protection::{LAYOUT_MESSAGE, layout_refusal};
use crate::relay::Relays;
use crate::service::Service;
use crate::{Error, request, response};
use body::Body;

/// Calls to owners at a time, for one request.
const OWNER_CALLS_MAX: usize = 32;
/// A result for each of a thousand keys of 1 KiB, fully escaped.
const RESULT_BYTES_MAX: usize = 8 << 20;

/// The result for a key that is not sent to the origin.
enum Outcome {
    Deleted,
    /// The origin may take the key for the layout object or its directory.
    Denied,
    /// The owner failed, and may have logged a tombstone. The error's code tells the cache so.
    Unknown(String),
}

/// Responds to a DeleteObjects request.
pub(crate) async fn delete_objects(
    service: &Rc<Service>,
    mut request: OriginRequest,
) -> OriginResult {
    let Some(body) = Body::read(&mut request.body).await? else {
        return Ok(response::error(&S3Error::new(Code::MaxMessageLengthExceeded), &request));
    };
    // A body that cannot be parsed is not relayed: the origin might find keys in it.
    let list = match parse_delete_list(&body.bytes) {
        Ok(list) => list,
        Err(error) => return Ok(response::error(&error, &request)),
    };
    let Some(entries) = body.entries(list.objects.len()) else {
        return Ok(response::error(&S3Error::new(Code::MalformedXML), &request));
    };
    let keys = || list.objects.iter().map(|object| object.key.as_str());
    if request.signer.keeps_proof()
        && keys().any(|key| service.may_remove_layout(&request.bucket, key))
    {
        // The client's signature covers the body, so the key cannot be taken out.
        return Ok(response::error(&layout_refusal(), &request));
    }
    let relays = Relays::new(service);
    let outcomes = match ask_owners(service, &relays, &request, &list).await {
        Ok(outcomes) => outcomes,
        Err(error) => return Ok(response::unavailable(&error, &request)),
    };
    if outcomes.is_empty() {
        request.body = body.replay();
        return relays.forward(request).await;
    }
    let results = Results { list: &list, outcomes };
    if keys().all(|key| results.outcomes.contains_key(key)) {
        return Ok(response::xml(document("DeleteResult", &results.xml())));
    }
    entries.send_only(keys().map(|key| !results.outcomes.contains_key(key)), &mut request);
    request.headers.remove(ACCEPT_ENCODING);
    match relays.forward(request).await {
        Ok(answer) => results.combine(service, answer).await,
        Err(error) if results.has_effects() => Err(partial(&error)),
        Err(error) => Err(error),
    }
}

/// Returns the keys that must not go to the origin, or an error if the request has had no effect.
async fn ask_owners<'a>(
    service: &Service,
    relays: &Relays,
    request: &OriginRequest,
    list: &'a DeleteList,
) -> Result<BTreeMap<&'a str, Outcome>, Error> {
    let bucket = request.bucket.as_str();
    let is_plain = request::is_plain_delete(request)
        && list.objects.iter().all(|object| object.version_id.is_none() && !object.is_conditional);
    let keys: BTreeSet<&str> = list.objects.iter().map(|object| object.key.as_str()).collect();
    // A failure can take as long as the owner's timeout, so no further call starts after one.
    let failure = RefCell::new(None::<Error>);
    let ask = async |key: &'a str| {
        if service.may_remove_layout(bucket, key) {
            return Some((key, Outcome::Denied));
        }
        let aliases = service.managed_aliases(bucket, key, true);
        if !service.is_managed(bucket, key) && aliases.is_empty() {
            return None;
        }
        if let Some(error) = &*failure.borrow() {
            return Some((key, Outcome::Unknown(error.to_string())));
        }
        let is_deleted = if !aliases.is_empty() {
            let opened = aliases.iter().map(|alias| relays.open(&alias.bucket, &alias.key));
            try_join_all(opened).await.map(|_| false)
        } else if is_plain {
            relays.delete_or_open(bucket, key).await
        } else {
            relays.open(bucket, key).await.map(|()| false)
        };
        match is_deleted {
            Ok(is_deleted) => is_deleted.then_some((key, Outcome::Deleted)),
            Err(error) => {
                let outcome = Outcome::Unknown(error.to_string());
                failure.replace(Some(error));
                Some((key, outcome))
            }
        }
    };
    let calls = stream::iter(keys).map(&ask).buffer_unordered(OWNER_CALLS_MAX);
    let outcomes: Vec<_> = calls.collect().await;
    match failure.take() {
        Some(error) if !is_plain => Err(error),
        _ => Ok(outcomes.into_iter().flatten().collect()),
    }
}

/// The results that do not come from the origin.
struct Results<'a> {
    list: &'a DeleteList,
    outcomes: BTreeMap<&'a str, Outcome>,
}

impl Results<'_> {
    /// Whether a tombstone was logged, or may have been.
    fn has_effects(&self) -> bool {
        self.outcomes.values().any(|outcome| !matches!(outcome, Outcome::Denied))
    }

    fn xml(&self) -> Vec<u8> {
        let mut xml = Vec::new();
        for key in self.list.objects.iter().map(|object| object.key.as_str()) {
            match self.outcomes.get(key) {
                Some(Outcome::Deleted) if !self.list.quiet => {
                    xml.extend_from_slice(b"<Deleted>");
                    put_element(&mut xml, "Key", key);
                    xml.extend_from_slice(b"</Deleted>");
                }
                Some(Outcome::Denied) => {
                    put_error(&mut xml, key, Code::AccessDenied.name(), LAYOUT_MESSAGE);
                }
                Some(Outcome::Unknown(message)) => {
                    put_error(&mut xml, key, Code::SlowDown.name(), message);
                }
                Some(Outcome::Deleted) | None => {}
            }
        }
        xml
    }

    /// Adds these results to the origin's response for the other keys.
    async fn combine(&self, service: &Service, mut answer: OriginAnswer) -> OriginResult {
        if answer.status != 200 && !self.has_effects() {
            return Ok(answer);
        }
        let body = service.local.collect(&mut answer, RESULT_BYTES_MAX).await;
        let body = body.map_err(|error| partial(&error))?;
        let mut xml = self.xml();
        match (answer.status, Element::root(&body)) {
            (200, Some(root)) if root.name() == "DeleteResult" => {
                xml.extend_from_slice(root.content().as_bytes());
                Ok(response::edited(answer.headers, root.with_content(&xml)))
            }
            // The origin has rejected its share of the request.
            (400..=499, Some(root)) if root.name() == "Error" => {
                let field = |name| root.child(name).and_then(|it| it.text()).unwrap_or_default();
                let keys = self.list.objects.iter().map(|object| object.key.as_str());
                let (code, message) = (field("Code"), field("Message"));
                for key in keys.filter(|key| !self.outcomes.contains_key(key)) {
                    put_error(&mut xml, key, &code, &message);
                }
                Ok(response::xml(document("DeleteResult", &xml)))
            }
            (status, _) => Err(partial(&format!("status {status} without a list of results"))),
        }
    }
}

fn put_error(xml: &mut Vec<u8>, key: &str, code: &str, message: &str) {
    xml.extend_from_slice(b"<Error>");
    put_element(xml, "Key", key);
    put_element(xml, "Code", code);
    put_element(xml, "Message", message);
    xml.extend_from_slice(b"</Error>");
}

/// An error after which the cache treats the outcome of the whole request as unknown.
fn partial(cause: &dyn std::fmt::Display) -> OriginError {
    OriginError::broken(format!(
        "only some keys may have been deleted ({cause}); retry the request"
    ))
}
