//! Writes audit records for requests that the node or the origin refused, and for administrative requests, whatever
//! their outcome. No record is built for any other request.

use std::cell::{Cell, RefCell};

use http::HeaderValue;
use nilas_net::S3Error;
use nilas_net::head::RequestHead;
use nilas_net::operation::classify;
use nilas_net::sigv4::claimed_access_key;
use nilas_net::target::Target;
use nilas_origin::{OriginAnswer, is_token_error};
use nilas_service::access::is_administrative;

use crate::metrics::Tier;
use crate::s3::client::Client;
use crate::s3::request::Request;
use crate::shard::Shard;
use crate::telemetry::RequestId;
use crate::telemetry::audit::{Outcome, Record};

/// Facts about a request that its handler collects for the audit log and telemetry.
#[derive(Debug, Default)]
pub struct Notes {
    /// The response's status; zero until it is known.
    status: Cell<u16>,
    /// The tier that served the response.
    tier: Cell<Option<Tier>>,
    latency_ns: Cell<u64>,
    /// Body bytes that the client has consumed, and that are not yet counted for the table.
    taken_bytes: Cell<u64>,
    /// The error code, if the node itself sent an error.
    code: Cell<&'static str>,
    /// The access key in a request's body.
    access_key: RefCell<String>,
    /// Whether the origin rejected the session token, which it does with 400.
    is_token_rejected: Cell<bool>,
    /// The origin's request ID.
    origin_id: RefCell<Option<HeaderValue>>,
}

impl Notes {
    /// Records the response's status, tier and latency.
    pub fn answered(&self, status: u16, tier: Tier, latency_ns: u64) {
        self.status.set(status);
        self.tier.set(Some(tier));
        self.latency_ns.set(latency_ns);
    }

    /// Records that the client consumed more bytes of the response body.
    pub(crate) fn took(&self, bytes: u64) {
        self.taken_bytes.set(self.taken_bytes.get() + bytes);
    }

    pub(crate) fn taken_bytes(&self) -> u64 {
        self.taken_bytes.get()
    }

    /// The response's latency; zero until it is known.
    pub(crate) fn latency_ns(&self) -> u64 {
        self.latency_ns.get()
    }

    /// The response's status, error code and tier.
    pub fn outcome(&self) -> (u16, &'static str, Tier) {
        (self.status.get(), self.code.get(), self.tier.get().unwrap_or(Tier::Node))
    }

    /// Records the code of an error that the node itself sends.
    pub fn code(&self, error: &S3Error) {
        self.code.set(error.code.name());
    }

    /// Records the access key that the request's body claims.
    pub fn access_key(&self, access_key: &str) {
        access_key.clone_into(&mut self.access_key.borrow_mut());
    }

    /// Records the request ID of a relayed response, and whether the origin rejected the session token.
    pub(crate) fn origin_answer(&self, answer: &OriginAnswer) {
        self.is_token_rejected.set(answer.error_code().is_some_and(is_token_error));
        if let Some(id) = answer.headers.get("x-amz-request-id") {
            self.origin_id.replace(Some(id.clone()));
        }
    }
}

/// Records a request that was refused on its head alone.
pub(crate) fn note_refused(
    shard: &Shard,
    client: &Client,
    (head, target): (&RequestHead<'_>, Option<&Target<'_>>),
    error: &S3Error,
    id: RequestId,
) {
    if !shard.s3.audit.is_on() {
        return;
    }
    let (bucket, key) = target.map_or((None, None), |target| (target.bucket, target.key));
    let operation = classify(head, bucket.is_some(), key.is_some()).operation;
    let record = Record::new(operation.name(), head.method().name(), Outcome::Refused)
        .ids(&id.text(), "")
        .from(client.peer_text(), &claimed_access_key(head).unwrap_or_default())
        .about(bucket, key)
        .answered(error.status(), error.code.name());
    shard.s3.audit.write(record);
}

/// Records an admitted request that has ended, if it was refused or is administrative.
pub(crate) fn note_answered(shard: &Shard, client: &Client, request: &Request<'_>) {
    if !shard.s3.audit.is_on() {
        return;
    }
    let Request { head, classified, target, notes, .. } = request;
    let (status, operation) = (notes.status.get(), classified.operation);
    let outcome =
        if notes.is_token_rejected.get() { Outcome::Refused } else { Outcome::of(status) };
    if outcome != Outcome::Refused && !is_administrative(head, operation) {
        return;
    }
    let origin_id = notes.origin_id.borrow();
    let origin_id = origin_id.as_ref().and_then(|id| id.to_str().ok()).unwrap_or_default();
    let record = Record::new(operation.name(), head.method().name(), outcome)
        .ids(&request.id.text(), origin_id)
        .from(client.peer_text(), &access_key(request))
        .about(target.bucket, target.key)
        .answered(status, notes.code.get());
    shard.s3.audit.write(record);
}

fn access_key(request: &Request<'_>) -> String {
    let in_body = request.notes.access_key.borrow();
    match (request.sender.grant.access_key.as_str(), in_body.as_str()) {
        ("", "") => claimed_access_key(request.head).unwrap_or_default(),
        ("", in_body) => in_body.to_owned(),
        (proved, _) => proved.to_owned(),
    }
}
