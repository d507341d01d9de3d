//! The dashboard's sign-in on the admin port. Access keys open nothing here, but one sign-in serves all pages, so
//! the port also starts their sessions.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::Response;
use nilas_base::Secret;
use nilas_dashboard::Holder;
use nilas_net::sigv4::Credentials;

use super::{AdminState, record};

/// Lets the routes that the admin token protects accept sessions, and records the requests that they refuse.
pub(super) fn around(state: &Arc<AdminState>, guarded: Router) -> Router {
    let shared = Arc::clone(state);
    let routes = state.dashboard.with_sign_in(guarded, move |holder| secret(&shared, holder));
    routes.route_layer(middleware::from_fn_with_state(Arc::clone(state), note_refusal))
}

fn secret(state: &AdminState, holder: &Holder) -> Option<Secret> {
    let Holder::AccessKey(access_key) = holder else { return Some(state.token()) };
    let roster = state.access.get()?.roster();
    roster.find(access_key).map(|credential| Secret::new(credential.secret))
}

async fn note_refusal(
    State(state): State<Arc<AdminState>>,
    request: Request,
    next: Next,
) -> Response {
    let (method, uri) = (request.method().clone(), request.uri().clone());
    let peer = record::peer_text(request.extensions());
    let response = next.run(request).await;
    if response.status() == StatusCode::UNAUTHORIZED {
        record::note_refused(&state, peer, method.as_str(), uri.path());
    }
    response
}
