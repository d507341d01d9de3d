//! Keeps secret keys and tokens from crossing the network without TLS. A signed request carries neither.

use nilas_origin::Endpoint;

/// The SDKs read it too.
pub const ALLOW_VARIABLE: &str = "NILAS_ALLOW_HTTP";

/// Whether a URL is plain HTTP beyond loopback, so that its clients need [`ALLOW_VARIABLE`].
pub fn is_remote(url: &str) -> bool {
    Endpoint::parse(url).is_ok_and(|endpoint| endpoint.is_remote_http())
}

/// Fails unless a secret may be sent to the endpoint. The error says what to change.
pub fn check(endpoint: &Endpoint) -> Result<(), String> {
    let value = std::env::var_os(ALLOW_VARIABLE).unwrap_or_default();
    match &*value.to_string_lossy() {
        "" | "false" | "0" if endpoint.is_remote_http() => Err(format!(
            "the secret key or token would reach {} in plain text; use an https:// endpoint, or \
             set {ALLOW_VARIABLE}=true",
            endpoint.host()
        )),
        "" | "false" | "0" | "true" | "1" => Ok(()),
        other => Err(format!("{ALLOW_VARIABLE} is {other:?}; set it to true or false")),
    }
}
