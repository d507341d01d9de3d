//! The dashboard's sign-in on the admin port. Without `server.admin_token`, the session of an unrestricted `admin`
//! key opens the dashboard. Other keys open nothing here, but one sign-in serves all pages, so the port also starts
//! their sessions.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Json, Response};
use nilas_base::Secret;
use nilas_dashboard::Holder;
use nilas_net::sigv4::Credentials;
use nilas_service::access::Mode;
use serde_json::json;

use super::{AdminState, record};

/// Lets the routes that the admin token protects accept sessions, and records the requests that they refuse.
pub(super) fn around(state: &Arc<AdminState>, guarded: Router) -> Router {
    let shared = Arc::clone(state);
    let routes = state.dashboard.with_sign_in(guarded, move |holder| secret(&shared, holder));
    routes.route_layer(middleware::from_fn_with_state(Arc::clone(state), note_refusal))
}

/// Whether a request has a session that opens the dashboard.
pub(super) fn is_signed_in(state: &Arc<AdminState>, headers: &HeaderMap) -> bool {
    let shared = Arc::clone(state);
    let holder = state.dashboard.session_holder(headers, move |holder| secret(&shared, holder));
    holder.is_some_and(|holder| refusal(state, &holder).is_none())
}

/// The response to a session whose holder may not see the dashboard.
pub(super) fn refusal(state: &AdminState, holder: &Holder) -> Option<Response> {
    let Holder::AccessKey(access_key) = holder else { return None };
    let (status, kind, message) = if state.has_configured_token() {
        let message = "this page needs a sign-in with server.admin_token";
        (StatusCode::UNAUTHORIZED, "unauthenticated", message)
    } else if is_unrestricted_admin(state, access_key) {
        return None;
    } else {
        let message = "this page needs a key with mode admin and no buckets or prefixes; \
                       use one, or set server.admin_token and sign in with that";
        (StatusCode::FORBIDDEN, "forbidden", message)
    };
    Some((status, Json(json!({"kind": kind, "message": message}))).into_response())
}

fn is_unrestricted_admin(state: &AdminState, access_key: &str) -> bool {
    let Some(roster) = state.access.get().map(|access| access.roster()) else { return false };
    let grant = roster.grants().iter().find(|grant| grant.access_key == access_key);
    grant.is_some_and(|it| it.scope.mode == Mode::Admin && it.scope.is_unrestricted())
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
