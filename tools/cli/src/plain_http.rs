//! Keeps secret keys and tokens from crossing the network without TLS. A signed request carries neither.

use nilas_origin::Endpoint;

use crate::exit::{Exit, Failure};
use crate::up::variables::variable;

/// The SDKs read it too.
pub(crate) const ALLOW_VARIABLE: &str = "NILAS_ALLOW_HTTP";

/// Fails unless a secret may be sent to the endpoint.
pub(crate) fn check(endpoint: &Endpoint) -> Result<(), Failure> {
    let is_allowed = variable(ALLOW_VARIABLE).is_some_and(|it| it == "true" || it == "1");
    if is_allowed || !endpoint.is_remote_http() {
        return Ok(());
    }
    Err(Exit::InvalidInput.because(format!(
        "the secret key or token would reach {} in plain text; use an https:// endpoint, or set \
         {ALLOW_VARIABLE}=true",
        endpoint.host()
    )))
}
