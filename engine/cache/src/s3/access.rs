//! Authenticates a request from its head alone, and chooses the signer for its origin requests. The signature, if any,
//! is verified against the current credentials. Then the bucket is checked against the node's settings.
//!
//! The credentials themselves are in `nilas_service::access`.

mod bucket_policy;
mod link;

use std::sync::Arc;

use nilas_base::UnixMillis;
use nilas_net::head::{Method, RequestHead};
use nilas_net::operation::{Operation, classify};
use nilas_net::sigv4::{
    ChunkChain, Credentials, PayloadHash, Presented, claimed_access_key, claimed_payload,
    has_odd_lifetime,
};
use nilas_net::target::Target;
use nilas_net::{Code, S3Error, sigv2};
use nilas_origin::Signer;
use nilas_service::access::{Grant, Roster, Unproven};

use super::exchange;
use crate::object::naming::table_folder;
use crate::shard::Shard;

/// The sender of a request, as far as it is authenticated, and how the body is signed.
#[derive(Debug)]
pub struct Sender {
    /// The sender's permissions, and the signer for its origin requests.
    pub grant: Arc<Grant>,
    /// The payload hash that the request declares.
    pub payload: PayloadHash,
    /// Whether the request is a POST form, whose signature is in its body.
    pub is_form: bool,
    /// For signed chunks: the chain that starts at the request's signature.
    pub chain: Option<Box<ChunkChain>>,
}

impl Sender {
    /// Whether the sender is anonymous, and reads a public bucket under the node's own signature.
    pub(crate) fn is_public(&self) -> bool {
        self.grant.signer == Signer::Node && self.grant.access_key.is_empty()
    }
}

pub(crate) struct Admitted<'a> {
    pub(crate) sender: Sender,
    /// For a URL with Signature Version 2: the head that replaces the client's.
    pub(crate) translated: Option<Box<RequestHead<'a>>>,
}

/// Like [`admit`], but also accepts presigned URLs with Signature Version 2. `memory` holds the translated head.
#[inline]
pub(crate) fn admit_or_translate<'a>(
    shard: &Shard,
    (head, target): (&RequestHead<'_>, &Target<'_>),
    memory: &'a mut Vec<u8>,
) -> Result<Admitted<'a>, S3Error> {
    let roster = shard.access.current();
    let admitted = match authenticate(shard, &roster, (head, target))? {
        Some(sender) => Admitted { sender, translated: None },
        None => match link::verify(shard, &roster, (head, target), memory) {
            Err(_) if link::may_be_relayed(&roster, head) => {
                let sender = left_to_origin(head, &roster, Signer::AsSent)?;
                Admitted { sender, translated: None }
            }
            verified => verified?,
        },
    };
    match &admitted.translated {
        Some(translated) => check_bucket(shard, translated, target)?,
        None => check_bucket(shard, head, target)?,
    }
    Ok(admitted)
}

fn check_bucket(shard: &Shard, head: &RequestHead<'_>, target: &Target<'_>) -> Result<(), S3Error> {
    match target.bucket {
        Some(bucket) if !bucket_policy::is_served(&shard.settings, head, bucket) => {
            Err(S3Error::because(
                Code::AccessDenied,
                "This bucket is not served here. Add it to buckets.allow in the node's configuration.",
            ))
        }
        Some(_) if bucket_policy::is_refused_write(&shard.settings, head, target) => {
            Err(S3Error::because(Code::AccessDenied, READ_ONLY))
        }
        _ => Ok(()),
    }
}

/// Returns `None` for a presigned URL with Signature Version 2, which `link` verifies.
fn authenticate(
    shard: &Shard,
    roster: &Roster,
    (head, target): (&RequestHead<'_>, &Target<'_>),
) -> Result<Option<Sender>, S3Error> {
    let now = shard.reactor.clock().wall();
    let unproven =
        |policy: Unproven, signer: Signer, code: Code, because: &'static str| match policy {
            Unproven::Deny => Err(S3Error::because(code, because)),
            Unproven::Relay => left_to_origin(head, roster, signer),
        };
    let is_of_shared_key = || {
        claimed_access_key(head)
            .and_then(|access_key| roster.find(&access_key))
            .is_some_and(|it| roster.grant(it.index).is_known_to_origin)
    };
    // A CORS preflight request has no signature, or that of the request that will follow. Some origins still need it,
    // because they look the bucket up in the access key's tenant.
    if head.method() == Method::Options {
        let is_as_sent =
            is_of_shared_key() && (!sigv2::is_link(head) || link::may_be_relayed(roster, head));
        let signer = if is_as_sent { Signer::AsSent } else { Signer::Nobody };
        return left_to_origin(head, roster, signer).map(Some);
    }
    let session_refusal = match authenticate_session(shard, head, now) {
        Some(Ok(sender)) if sender.grant.has_table() => return Ok(Some(in_table(sender, target))),
        Some(Ok(sender)) => return Ok(Some(sender)),
        other => other.and_then(Result::err),
    };
    let presented = shard.s3.verifier.borrow_mut().authenticate(head, roster, now);
    let presented = match presented {
        Err(error) if error.code == Code::InvalidAccessKeyId => {
            return Err(session_refusal.unwrap_or(error));
        }
        // No origin accepts such a lifetime, but each has its own error for it.
        Err(_) if has_odd_lifetime(head) && is_of_shared_key() => {
            return left_to_origin(head, roster, Signer::AsSent).map(Some);
        }
        presented => presented?,
    };
    let sender = match presented {
        Presented::V4(verified) => Ok(Sender {
            grant: Arc::clone(roster.grant(verified.credential)),
            payload: verified.payload,
            is_form: false,
            chain: verified.chain,
        }),
        Presented::Anonymous if is_form(head, target) => Ok(Sender {
            grant: Grant::left_to_origin(Signer::AsSent),
            payload: PayloadHash::Unsigned,
            is_form: true,
            chain: None,
        }),
        Presented::Anonymous if exchange::is_request(head, target) => {
            left_to_origin(head, roster, Signer::Nobody)
        }
        Presented::Anonymous if bucket_policy::is_public_read(&shard.settings, head, target) => {
            left_to_origin(head, roster, Signer::Node)
        }
        Presented::Anonymous => {
            unproven(roster.anonymous, Signer::Nobody, Code::AccessDenied, ANONYMOUS_REFUSED)
        }
        Presented::SigV2 if sigv2::is_link(head) => return Ok(None),
        Presented::SigV2 => {
            unproven(roster.sigv2, Signer::AsSent, Code::InvalidRequest, SIGV2_REFUSED)
        }
    };
    sender.map(Some)
}

/// Authenticates a request with a session token of this node. Returns `None` if it has no such token.
fn authenticate_session(
    shard: &Shard,
    head: &RequestHead<'_>,
    now: UnixMillis,
) -> Option<Result<Sender, S3Error>> {
    let verify = |grant: Arc<Grant>| match shard
        .s3
        .verifier
        .borrow_mut()
        .authenticate(head, &*grant, now)?
    {
        Presented::V4(verified) => {
            Ok(Sender { grant, payload: verified.payload, is_form: false, chain: verified.chain })
        }
        Presented::Anonymous | Presented::SigV2 => Err(S3Error::new(Code::AccessDenied)),
    };
    Some(shard.access.session(head, now)?.and_then(verify))
}

/// Within the table that its key was vended for, a session uses the identity whose access is checked per table.
#[inline(never)]
fn in_table(sender: Sender, target: &Target<'_>) -> Sender {
    let own = target.bucket.zip(target.key.and_then(table_folder));
    match own.and_then(|(bucket, (_, folder))| sender.grant.for_table_folder(bucket, folder)) {
        Some(grant) => Sender { grant, ..sender },
        None => sender,
    }
}

/// A sender that the origin must authenticate. If it claims an access key of this node, that key's scope still applies.
fn left_to_origin(
    head: &RequestHead<'_>,
    roster: &Roster,
    signer: Signer,
) -> Result<Sender, S3Error> {
    let claimed = match signer {
        Signer::AsSent => claimed_access_key(head),
        _ => None,
    };
    let grant = match claimed.and_then(|access_key| roster.find(&access_key).map(|it| it.index)) {
        Some(index) => roster.grant(index).as_sent(),
        None if signer == Signer::Node => roster.public_reader(),
        None => Grant::left_to_origin(signer),
    };
    Ok(Sender { grant, payload: claimed_payload(head)?, is_form: false, chain: None })
}

/// Whether an unsigned request is a POST form, whose signature is in its body.
fn is_form(head: &RequestHead<'_>, target: &Target<'_>) -> bool {
    let operation = classify(head, target.bucket.is_some(), target.key.is_some()).operation;
    operation == Operation::PostObject
}

const READ_ONLY: &str =
    "This bucket is read-only here: see buckets.read_only in the node's configuration.";
const ANONYMOUS_REFUSED: &str = "Anonymous requests are not allowed. Sign the request with an \
    access key of this node, or have the operator set auth.anonymous.";
const SIGV2_REFUSED: &str = "Signature version 2 is not enabled. Please use AWS4-HMAC-SHA256.";

#[cfg(test)]
mod tests {
    use nilas_service::access::Scope;

    use crate::home::invalidate::Touched;

    #[test]
    fn every_key_of_a_list_must_be_covered() {
        let scope = Scope { prefixes: vec!["a/".to_owned()], ..Scope::default() };
        let keys = |keys: &[&str]| Touched::Keys("lake", keys.iter().map(|&k| k.into()).collect());
        assert!(scope.admits_touched(&keys(&["a/1", "a/2"])).is_ok());
        assert!(scope.admits_touched(&keys(&["a/1", "b/2"])).is_err());
        assert!(scope.admits_touched(&Touched::Bucket("lake")).is_err());
        assert!(Scope::default().admits_touched(&Touched::Bucket("lake")).is_ok());
    }
}
