//! The rule for secrets over plain HTTP, with the command's exit code.

use nilas_origin::Endpoint;

use crate::exit::{Exit, Failure};

/// Fails unless a secret may be sent to the endpoint.
pub(crate) fn check(endpoint: &Endpoint) -> Result<(), Failure> {
    nilas_service::plain_http::check(endpoint).map_err(|cause| Exit::InvalidInput.because(cause))
}
