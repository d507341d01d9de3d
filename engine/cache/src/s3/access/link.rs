//! Presigned URLs (*links*) with Signature Version 2. The node verifies them, and serves the equivalent request.

use std::sync::Arc;

use nilas_net::head::{Parsed, RequestHead, parse_head};
use nilas_net::sigv2::{Link, SESSION_TOKEN};
use nilas_net::sigv4::{Credentials, claimed_access_key, claimed_payload};
use nilas_net::target::Target;
use nilas_net::{Code, S3Error, query};
use nilas_service::access::{Roster, Unproven, is_issued_token};

use super::{Admitted, Sender};
use crate::shard::Shard;

/// Verifies a presigned URL, and writes the head of the equivalent request to `memory`.
#[cold]
pub(super) fn verify<'a>(
    shard: &Shard,
    roster: &Roster,
    (head, target): (&RequestHead<'_>, &Target<'_>),
    memory: &'a mut Vec<u8>,
) -> Result<Admitted<'a>, S3Error> {
    let link = Link::parse(head, target, memory)?;
    let memory: &'a [u8] = memory;
    let Parsed::Whole(head, _) = parse_head(memory)? else {
        return Err(S3Error::new(Code::InvalidRequest));
    };
    let now = shard.reactor.clock().wall();
    let grant = match shard.access.session(&head, now).transpose()? {
        Some(session) => link.verify(&*session, now).map(|_| session)?,
        None => Arc::clone(roster.grant(link.verify(roster, now)?)),
    };
    let sender = Sender { grant, payload: claimed_payload(&head)?, is_form: false, chain: None };
    Ok(Admitted { sender, translated: Some(Box::new(head)) })
}

/// Whether the URL may be relayed with its signature: `auth.sigv2` allows that, and its credentials are not private to
/// the node.
pub(super) fn may_be_relayed(roster: &Roster, head: &RequestHead<'_>) -> bool {
    let credential = claimed_access_key(head).and_then(|key| roster.find(&key).map(|it| it.index));
    let token = query::find(head.query_raw(), SESSION_TOKEN).and_then(|pair| pair.decoded().ok());
    roster.sigv2 == Unproven::Relay
        && credential.is_none_or(|index| roster.grant(index).is_known_to_origin)
        && !token.is_some_and(|token| is_issued_token(&token))
}
