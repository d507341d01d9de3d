//! OAuth2 tokens for the node's credentials. A token is an access key and an expiry, signed with the secret key. So
//! every process accepts it without shared state, and it ends when its credential is changed or removed.

use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use hmac::{Hmac, Mac};
use http::header::{AUTHORIZATION, CACHE_CONTROL};
use http::{HeaderMap, StatusCode};
use nilas_http::caller::{Credential, NodeKey};
use serde_json::json;
use sha2::Sha256;

use super::call::{form_value, read_body};
use crate::Catalog;
use crate::error::{Kind, Result};

const PREFIX: &str = "nilas-catalog1.";
const LIFETIME_SECONDS: u64 = 3600;
const FORM_BYTES_MAX: usize = 16 << 10;
/// How Java's client renews a token before it expires.
const TOKEN_EXCHANGE: &str = "urn:ietf:params:oauth:grant-type:token-exchange";

impl Catalog {
    /// The key behind any credentials that the catalog accepts, its OAuth2 tokens included.
    pub fn authenticate(&self, headers: &HeaderMap) -> Option<NodeKey> {
        authenticate(self, headers).ok()
    }
}

/// Accepts a token of [`issue`], scoped credentials, or an access key as Basic.
pub(super) fn authenticate(catalog: &Catalog, headers: &HeaderMap) -> Result<NodeKey> {
    let header = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    let header = header.ok_or_else(|| {
        Kind::NotAuthorized.error(
            "use one of the node's credentials, as OAuth2 client ID and secret or with Basic \
             authentication",
        )
    })?;
    identify(catalog, header)
}

fn identify(catalog: &Catalog, authorization: &str) -> Result<NodeKey> {
    let caller = catalog.keys.authenticate_header(authorization);
    match caller.map_err(|error| Kind::NotAuthorized.error(error.to_string()))?.credential {
        Credential::Node(key) => Ok(key),
        Credential::Bearer(token) => verify(catalog, token.expose()).ok_or_else(|| {
            Kind::NotAuthorized
                .error("the token is invalid or has expired; get one at /catalog/v1/oauth/tokens")
        }),
    }
}

fn verify(catalog: &Catalog, token: &str) -> Option<NodeKey> {
    let (claims, signature) = token.rsplit_once('.')?;
    let (expires_at_ms, access_key) = claims.strip_prefix(PREFIX)?.split_once('.')?;
    let access_key = String::from_utf8(URL_SAFE_NO_PAD.decode(access_key).ok()?).ok()?;
    let key = catalog.keys.get(&access_key)?;
    sign(&key, claims).verify_slice(&hex::decode(signature).ok()?).ok()?;
    (catalog.clock.wall().0 < expires_at_ms.parse().ok()?).then_some(key)
}

fn sign(key: &NodeKey, claims: &str) -> Hmac<Sha256> {
    let mac = Hmac::<Sha256>::new_from_slice(key.secret_key.expose().as_bytes());
    mac.expect("a key may have any length").chain_update(claims)
}

/// Errors have OAuth2's form here.
pub(super) async fn issue(catalog: &Catalog, headers: &HeaderMap, body: Body) -> Result<Response> {
    let refusal = |status: StatusCode, error: &str, description: &str| {
        Ok((status, Json(json!({"error": error, "error_description": description})))
            .into_response())
    };
    let form = read_body(body, FORM_BYTES_MAX).await?;
    let field = |name| form_value(&form, name);
    if !matches!(field("grant_type").as_deref(), Some("client_credentials" | TOKEN_EXCHANGE)) {
        let description = "set grant_type to client_credentials";
        return refusal(StatusCode::BAD_REQUEST, "unsupported_grant_type", description);
    }
    let key = match field("client_id").zip(field("client_secret")) {
        Some((id, secret)) => {
            identify(catalog, &format!("Basic {}", STANDARD.encode(format!("{id}:{secret}"))))
        }
        None => authenticate(catalog, headers),
    };
    let key = match key {
        Ok(key) if key.subject().is_none() => key,
        Ok(_) => {
            let description = "scoped credentials cannot be renewed; send them as the token";
            return refusal(StatusCode::BAD_REQUEST, "unauthorized_client", description);
        }
        Err(error) => return refusal(StatusCode::UNAUTHORIZED, "invalid_client", &error.message),
    };
    let expires_at_ms = catalog.clock.wall().0 + LIFETIME_SECONDS * 1000;
    let claims = format!("{PREFIX}{expires_at_ms}.{}", URL_SAFE_NO_PAD.encode(&key.access_key));
    let signature = hex::encode(sign(&key, &claims).finalize().into_bytes());
    let token = json!({
        "access_token": format!("{claims}.{signature}"),
        "token_type": "bearer",
        "expires_in": LIFETIME_SECONDS,
        "issued_token_type": "urn:ietf:params:oauth:token-type:access_token",
    });
    Ok(([(CACHE_CONTROL, "no-store")], Json(token)).into_response())
}
