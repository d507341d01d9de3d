//! The ways in which a webhook's sender proves the secret, and names a delivery that it may repeat.
//! The headers select the scheme, so a record does not say who the sender is.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, Mac};
use http::HeaderMap;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

const GITHUB: &str = "x-hub-signature-256";
const GITLAB: &str = "x-gitlab-token";
const SHOPIFY: &str = "x-shopify-hmac-sha256";
const SHOPIFY_EVENTS: &str = "shopify-hmac-sha256";
const STRIPE: &str = "stripe-signature";
/// Headers that the event omits.
pub(super) const CREDENTIALS: [&str; 9] = [
    "authorization",
    "proxy-authorization",
    "cookie",
    "x-hub-signature",
    GITHUB,
    GITLAB,
    SHOPIFY,
    SHOPIFY_EVENTS,
    STRIPE,
];
/// Headers that a sender repeats when it delivers the same request again. GitLab sends the first. Its
/// `X-Gitlab-Event-UUID` and Shopify's `X-Shopify-Event-Id` are shared by different requests.
const IDENTITIES: [&str; 4] =
    ["idempotency-key", "x-github-delivery", "x-shopify-webhook-id", "shopify-webhook-id"];
/// As in Stripe's libraries. Stripe signs each retry with a new time.
const STRIPE_AGE_SECONDS_MAX: u64 = 300;

/// The error says what to change.
pub(super) fn verify(
    headers: &HeaderMap,
    body: &[u8],
    secret: &str,
    now_seconds: u64,
) -> Result<(), &'static str> {
    let header = |name: &str| headers.get(name).map(|value| value.as_bytes());
    let bearer = header("authorization").and_then(|it| it.split_at_checked("bearer ".len()));
    let bearer = bearer.filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"bearer "));
    let tokens = [bearer.map(|(_, token)| token), header(GITLAB)];
    let signatures = [
        header(GITHUB).and_then(|it| hex::decode(it.strip_prefix(b"sha256=")?).ok()),
        header(SHOPIFY).or(header(SHOPIFY_EVENTS)).and_then(|it| STANDARD.decode(it).ok()),
    ];
    if tokens.iter().flatten().any(|it| is_same(it.trim_ascii(), secret.as_bytes()))
        || signatures.iter().flatten().any(|it| is_same(it, &sign(secret, "", body)))
    {
        return Ok(());
    }
    match header(STRIPE).and_then(|it| stripe_time(it, body, secret)) {
        Some(time) if time.abs_diff(now_seconds) <= STRIPE_AGE_SECONDS_MAX => Ok(()),
        Some(_) => {
            Err("the time in Stripe-Signature is more than five minutes from the platform's; \
                        send the event again, and check the platform's clock")
        }
        None => Err("the secret or signature is missing or wrong; send the webhook's secret as \
             `Authorization: Bearer SECRET` or X-Gitlab-Token, or sign the body with it in \
             X-Hub-Signature-256, Stripe-Signature or X-Shopify-Hmac-Sha256"),
    }
}

/// The time in `t=TIME,v1=SIGNATURE`, if it is signed. While a secret is being replaced, there are several `v1`.
fn stripe_time(header: &[u8], body: &[u8], secret: &str) -> Option<u64> {
    let fields = str::from_utf8(header).ok()?.split(',').map(str::trim);
    let time = fields.clone().find_map(|it| it.strip_prefix("t="))?;
    let expected = sign(secret, &format!("{time}."), body);
    let mut signatures = fields.filter_map(|it| hex::decode(it.strip_prefix("v1=")?).ok());
    if signatures.any(|it| is_same(&it, &expected)) { time.parse().ok() } else { None }
}

fn sign(secret: &str, prefix: &str, body: &[u8]) -> Vec<u8> {
    let mac = Hmac::<Sha256>::new_from_slice(secret.as_bytes()).expect("HMAC takes any key");
    mac.chain_update(prefix).chain_update(body).finalize().into_bytes().to_vec()
}

/// Digests are compared, so that the time reveals no length.
fn is_same(given: &[u8], expected: &[u8]) -> bool {
    Sha256::digest(given).ct_eq(&Sha256::digest(expected)).into()
}

#[derive(Deserialize)]
struct StripeEvent {
    id: String,
}

/// What all deliveries of one request share, if the sender provides that.
pub(super) fn identity(headers: &HeaderMap, body: &[u8]) -> Option<String> {
    let given = IDENTITIES.iter().find_map(|it| headers.get(*it).filter(|it| !it.is_empty()));
    if let Some(value) = given {
        return Some(value.as_bytes().escape_ascii().to_string());
    }
    if !headers.contains_key(STRIPE) {
        return None;
    }
    let StripeEvent { id } = serde_json::from_slice(body).ok()?;
    (!id.is_empty()).then(|| id.as_bytes().escape_ascii().to_string())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_stripe_signature_is_found_among_others_and_covers_its_time(
            body: Vec<u8>,
            time: u32,
            before in "(v[01]=[0-9a-z=]{0,64},){0,3}",
            after in "(,[ -~]{0,20}){0,3}",
        ) {
            let time = u64::from(time);
            let signature = hex::encode(sign("secret", &format!("{time}."), &body));
            let read = |time: u64, secret: &str| {
                stripe_time(format!("t={time},{before}v1={signature}{after}").as_bytes(), &body, secret)
            };
            prop_assert_eq!(read(time, "secret"), Some(time));
            prop_assert_eq!(read(time + 1, "secret"), None);
            prop_assert_eq!(read(time, "other"), None);
        }
    }
}
