//! Who may read a service's `/metrics`.

use std::net::SocketAddr;

use axum::response::{IntoResponse, Response};
use http::{HeaderMap, StatusCode};

use crate::AdminToken;

/// The response to a request that may not read the metrics. `setting` is the name of the address `listen`.
pub fn metrics_refusal(
    headers: &HeaderMap,
    admin_token: &AdminToken,
    setting: &str,
    listen: SocketAddr,
) -> Option<Response> {
    let token = admin_token.borrow().clone();
    // The admin port cannot leave loopback without a token, but this port can.
    if token.is_none() && !listen.ip().is_loopback() {
        let message = format!(
            "{setting} is not a loopback address, so /metrics needs server.admin_token; set it\n"
        );
        return Some((StatusCode::FORBIDDEN, message).into_response());
    }
    nilas_service::admin::metrics_refusal(headers, token.as_ref()).map(IntoResponse::into_response)
}
