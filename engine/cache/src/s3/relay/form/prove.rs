//! Authenticates a POST form, and decides whether the origin or the node enforces its policy.

use std::sync::Arc;

use nilas_net::form::{FormHead, FormProof};
use nilas_net::sigv4::Credentials;
use nilas_net::{Code, S3Error};
use nilas_service::access::{Grant, Roster, Unproven};

/// Who enforces the policy of an accepted form.
pub(super) enum Proved {
    /// The form is relayed unchanged. If it claims an access key of this node, that key's scope still applies.
    LeftToOrigin(Option<Arc<Grant>>),
    /// The node enforces the policy.
    JudgedHere(Arc<Grant>),
}

impl Proved {
    /// The permissions of the form's access key, if this node knows the key.
    pub(super) fn grant(&self) -> Option<&Arc<Grant>> {
        match self {
            Proved::LeftToOrigin(grant) => grant.as_ref(),
            Proved::JudgedHere(grant) => Some(grant),
        }
    }
}

/// Authenticates a form against the node's credentials.
pub(super) fn prove(
    roster: &Roster,
    proof: FormProof<'_>,
    form: &FormHead,
) -> Result<Proved, S3Error> {
    let Some(access_key) = proof.access_key() else {
        return match roster.anonymous {
            Unproven::Relay => Ok(Proved::LeftToOrigin(None)),
            Unproven::Deny => Err(S3Error::because(Code::AccessDenied, UNSIGNED)),
        };
    };
    let is_version_2 = matches!(proof, FormProof::V2 { .. });
    let Some(found) = roster.find(access_key) else {
        return match (is_version_2, roster.sigv2) {
            (true, Unproven::Relay) => Ok(Proved::LeftToOrigin(None)),
            _ => Err(S3Error::new(Code::InvalidAccessKeyId)),
        };
    };
    let grant = Arc::clone(roster.grant(found.index));
    // The origin may act on fields that the node has not seen, such as those after the file. So the form of a key with
    // a restricted scope is never relayed unchanged.
    let is_origins = grant.is_known_to_origin && grant.scope.covers_every_key();
    let is_origins_to_refuse = proof.is_unsigned() && is_origins;
    if !is_origins && !is_version_2 {
        FormProof::check_whole(form)?;
    }
    if !is_origins_to_refuse && !proof.holds(found.secret) {
        return Err(S3Error::new(Code::SignatureDoesNotMatch));
    }
    Ok(if is_origins { Proved::LeftToOrigin(Some(grant)) } else { Proved::JudgedHere(grant) })
}

/// Verifies a form that carries the token of the scoped credentials `grant`.
pub(super) fn prove_scoped(
    grant: Arc<Grant>,
    proof: FormProof<'_>,
    form: &FormHead,
) -> Result<Proved, S3Error> {
    if proof.access_key() != Some(grant.access_key.as_str()) {
        return Err(S3Error::new(Code::InvalidAccessKeyId));
    }
    if !matches!(proof, FormProof::V2 { .. }) {
        FormProof::check_whole(form)?;
    }
    if !proof.holds(&grant.secret_key) {
        return Err(S3Error::new(Code::SignatureDoesNotMatch));
    }
    Ok(Proved::JudgedHere(grant))
}

const UNSIGNED: &str = "Forms without a signed policy are not allowed.";
