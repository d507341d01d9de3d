//! The handshake exchanges Basic credentials for a token: the access key, and an HMAC of it under
//! the secret key. Every process that knows the key can verify the token, which reveals no secret
//! and stops working when the key is removed or its secret changes.

use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use hmac::{Hmac, Mac};
use http::HeaderMap;
use http::header::AUTHORIZATION;
use sha2::Sha256;
use subtle::ConstantTimeEq;

use crate::caller::{Caller, Credential, NodeKey};
use crate::error::{ErrorKind, Result};
use crate::service::Service;

/// Tells these tokens from those that are meant for the catalog.
const TOKEN_PREFIX: &str = "Bearer nilas-flight.";

/// Accepts Basic credentials, scoped credentials, a catalog's bearer token, or the token of a handshake.
pub(crate) fn authenticate(service: &Service, headers: &HeaderMap) -> Result<Arc<Caller>> {
    let header =
        headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()).ok_or_else(|| {
            ErrorKind::Unauthenticated.error(
                "the call has no credentials; give an access key and its secret as user name and \
             password, or a bearer token in the authorization header",
            )
        })?;
    let Some(token) = header.strip_prefix(TOKEN_PREFIX) else {
        return service.authenticate_header(header);
    };
    let key = token
        .split_once('.')
        .and_then(|(access_key, _)| BASE64_URL_SAFE_NO_PAD.decode(access_key).ok())
        .and_then(|access_key| service.keys.get(str::from_utf8(&access_key).ok()?));
    match key {
        Some(key) if bool::from(header.as_bytes().ct_eq(key_token(&key)?.as_bytes())) => {
            Ok(Arc::new(Caller::from(key)))
        }
        _ => Err(ErrorKind::Unauthenticated
            .error("the token is wrong, or its key has changed or been removed; connect again")),
    }
}

/// The `authorization` header for a caller's further calls.
pub(crate) fn token(caller: &Caller) -> Result<String> {
    match &caller.credential {
        Credential::Node(key) => match key.bearer_string() {
            Some(scoped) => Ok(format!("Bearer {scoped}")),
            None => key_token(key),
        },
        Credential::Bearer(token) => Ok(format!("Bearer {}", token.expose())),
    }
}

fn key_token(key: &NodeKey) -> Result<String> {
    let name = format!("{TOKEN_PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(&key.access_key));
    let mac = Hmac::<Sha256>::new_from_slice(key.secret_key.expose().as_bytes())
        .map_err(|error| ErrorKind::Internal.error(format!("cannot sign a token: {error}")))?;
    let signature = mac.chain_update(&name).finalize().into_bytes();
    Ok(format!("{name}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature)))
}
