//! The route that starts and ends a session, and the layer that accepts `Authorization: Session TOKEN`.
//!
//! The layer replaces the token with the credentials that it stands for, so the routes behind it check the same rights
//! as ever. The admin port takes no access keys, so the layer also adds the session's [`Holder`] as an extension.
//! It does so only for the requests that a page sends. Other routes hand out what outlasts a session, such as a
//! catalog's renewable token or a database's password.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use nilas_base::{Clock, Secret, random_bytes};
use serde_json::json;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use crate::session::{FindSecret, Holder, LIFETIME_MS, Session, Sessions};
use crate::{Page, add_security_headers};

pub(crate) const PATH: &str = "/dashboard/session";
/// The longest access key that a configuration accepts.
const ACCESS_KEY_BYTES_MAX: usize = 128;

pub(crate) struct SignIn {
    pub page: Page,
    pub sessions: Arc<Sessions>,
    pub find_secret: Box<FindSecret>,
    pub clock: Clock,
}

impl SignIn {
    pub(crate) fn around(self, api: Router) -> Router {
        let state = Arc::new(self);
        let own = Router::new()
            .route(PATH, post(start).delete(end))
            .route_layer(middleware::map_response(add_security_headers))
            .with_state(Arc::clone(&state));
        api.route_layer(middleware::from_fn_with_state(state, accept)).merge(own)
    }

    /// The holder of an access key (Basic) or of the admin token (Bearer). A session cannot start another.
    fn identify(&self, headers: &HeaderMap) -> Result<(Holder, Secret), &'static str> {
        let check = |holder: Holder, sent: &[u8]| {
            let secret = (self.find_secret)(&holder)?;
            // Digests are compared, so that time reveals no length.
            let is_same = Sha256::digest(sent).ct_eq(&Sha256::digest(secret.expose()));
            bool::from(is_same).then_some((holder, secret))
        };
        if let Some(token) = credentials(headers, "Bearer ") {
            return check(Holder::AdminToken, token)
                .ok_or("the admin token is wrong; use the value of server.admin_token");
        }
        let pair = credentials(headers, "Basic ").and_then(|it| STANDARD.decode(it).ok());
        let pair = pair.and_then(|bytes| String::from_utf8(bytes).ok()).unwrap_or_default();
        // Both halves may contain colons.
        let mut colons = pair.match_indices(':').take(ACCESS_KEY_BYTES_MAX).map(|it| it.0);
        let found = colons.find_map(|colon| {
            check(Holder::AccessKey(pair[..colon].to_owned()), &pair.as_bytes()[colon + 1..])
        });
        found.ok_or(
            "the access key or the secret key is wrong; use one of the node's [[credentials]]",
        )
    }
}

fn credentials<'a>(headers: &'a HeaderMap, scheme: &str) -> Option<&'a [u8]> {
    let (sent, rest) = headers.get(AUTHORIZATION)?.as_bytes().split_at_checked(scheme.len())?;
    sent.eq_ignore_ascii_case(scheme.as_bytes()).then_some(rest)
}

/// The session token of a request, if it has one.
pub(crate) fn token(headers: &HeaderMap) -> Option<&str> {
    str::from_utf8(credentials(headers, "Session ")?).ok()
}

async fn start(State(state): State<Arc<SignIn>>, headers: HeaderMap) -> Response {
    let (holder, secret) = match state.identify(&headers) {
        Ok(identified) => identified,
        Err(message) => return unauthenticated(message),
    };
    let nonce = match random_bytes() {
        Ok(bytes) => u64::from_le_bytes(bytes),
        Err(cause) => {
            return error(StatusCode::INTERNAL_SERVER_ERROR, "internal", &cause.to_string());
        }
    };
    let token = state.sessions.issue(&holder, &secret, nonce, state.clock.wall());
    Json(json!({"token": token, "lifetime_ms": LIFETIME_MS})).into_response()
}

/// A token that is not in force has nothing to end.
async fn end(State(state): State<Arc<SignIn>>, headers: HeaderMap) -> StatusCode {
    if let Some(token) = token(&headers)
        && let Ok(session) = state.sessions.verify(token, &*state.find_secret, state.clock.wall())
    {
        state.sessions.end(session.id);
    }
    StatusCode::NO_CONTENT
}

async fn accept(State(state): State<Arc<SignIn>>, mut request: Request, next: Next) -> Response {
    let Some(token) = token(request.headers()) else { return next.run(request).await };
    let session = match state.sessions.verify(token, &*state.find_secret, state.clock.wall()) {
        Ok(session) => session,
        Err(refusal) => return unauthenticated(refusal.message()),
    };
    let authorization = match authorization(state.page, &session) {
        Ok(authorization) => authorization,
        Err(message) => return unauthenticated(message),
    };
    if !is_sent_by(state.page, request.method(), request.uri().path()) {
        let message = "a session serves only the requests of the web pages; send the credentials";
        return error(StatusCode::FORBIDDEN, "forbidden", message);
    }
    request.headers_mut().insert(AUTHORIZATION, authorization);
    request.extensions_mut().insert(session.holder);
    next.run(request).await
}

/// The header that a session stands for. The admin token must not reach `nilas-query`, which passes tokens to catalogs.
fn authorization(page: Page, session: &Session) -> Result<HeaderValue, &'static str> {
    let secret = session.secret.expose();
    let text = match (&session.holder, page) {
        (Holder::AdminToken, Page::Node) => format!("Bearer {secret}"),
        (Holder::AdminToken, _) => return Err("this page needs a sign-in with an access key"),
        (Holder::AccessKey(name), _) => {
            format!("Basic {}", STANDARD.encode(format!("{name}:{secret}")))
        }
    };
    let mut value = HeaderValue::try_from(text).map_err(|_| "the admin token cannot be sent")?;
    value.set_sensitive(true);
    Ok(value)
}

/// Whether the page makes such a request.
fn is_sent_by(page: Page, method: &Method, path: &str) -> bool {
    let segments: Vec<&str> = path.split('/').skip(1).collect();
    let request = (method.as_str(), segments.as_slice());
    match page {
        Page::Node => matches!(
            request,
            ("GET", ["admin", "config" | "live" | "overview" | "query" | "residency" | "savings"])
        ),
        Page::Sql => matches!(
            request,
            ("GET", ["v1", "queries"] | ["v1", "tables", _, "maintenance"])
                | ("POST", ["v1", "query"] | ["v1", "ingest", _])
        ),
        Page::Workers => matches!(
            request,
            ("GET", ["v1", "containers" | "databases" | "deployments" | "logs" | "runs"])
                | ("GET", ["v1", "schedules" | "subscriptions" | "workers"])
                | ("GET", ["v1", "runs", "summary"] | ["v1", "deployments", _, "intervals"])
                | ("POST", ["v1", "deployments", _, "backfill"])
        ),
    }
}

/// A Basic challenge would make a browser store the key.
fn unauthenticated(message: &str) -> Response {
    let response = error(StatusCode::UNAUTHORIZED, "unauthenticated", message);
    ([(WWW_AUTHENTICATE, "Session")], response).into_response()
}

fn error(status: StatusCode, kind: &str, message: &str) -> Response {
    (status, Json(json!({"kind": kind, "message": message}))).into_response()
}
