//! Additional request headers for a catalog. They come from the configuration and from `/v1/config`.
//! Values may be secrets, so neither errors nor `Debug` contain them.

use std::fmt;

use http::{HeaderMap, HeaderName, HeaderValue};
use nilas_base::HIDDEN;
use nilas_iceberg::catalog::ServerConfig;
use nilas_net::hop;
use nilas_net::percent::{self, Plus};

/// Together these keep a request head within what servers accept.
const HEADERS_MAX: usize = 32;
const VALUE_BYTES_MAX: usize = 8 << 10;
/// Headers that frame a message or select a response, beside the hop-by-hop and conditional ones.
const PROTOCOL_HEADERS: [&str; 9] = [
    "accept",
    "accept-encoding",
    "content-encoding",
    "content-length",
    "content-type",
    "expect",
    "host",
    "range",
    "user-agent",
];
/// Headers known to select a tenant and to grant nothing: those of Polaris and BigLake.
const TENANT_HEADERS: [&str; 2] = ["polaris-realm", "x-goog-user-project"];

/// Validated headers, one value for each name.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct RequestHeaders(HeaderMap);

impl RequestHeaders {
    /// Adds a header. The error describes what was found instead of a valid one.
    pub fn add(&mut self, name: &str, value: &str) -> Result<(), String> {
        let (name, value) = validate(name, value)?;
        self.insert(name, value)
    }

    /// Adds `name=value` or `name: value`, where the value may be percent-encoded.
    pub fn add_encoded(&mut self, pair: &str) -> Result<(), String> {
        let (name, encoded) = pair.split_once(['=', ':']).ok_or("a header without a value")?;
        let mut value = Vec::new();
        percent::decode(encoded.as_bytes(), Plus::Literal, &mut value)
            .map_err(|_| "a header value with a % that is not written as %25")?;
        self.add(name, &String::from_utf8_lossy(&value))
    }

    /// Adds all of `other`.
    pub fn merge(&mut self, other: &RequestHeaders) -> Result<(), String> {
        other.0.iter().try_for_each(|(name, value)| self.insert(name.clone(), value.clone()))
    }

    fn insert(&mut self, name: HeaderName, value: HeaderValue) -> Result<(), String> {
        if self.0.contains_key(&name) {
            return Err(format!("the header {name} twice"));
        }
        if self.0.len() == HEADERS_MAX {
            return Err(format!("more than {HEADERS_MAX} headers"));
        }
        self.0.insert(name, value);
        Ok(())
    }

    pub(super) fn to_map(&self) -> HeaderMap {
        self.0.clone()
    }

    /// Merges these headers with the `header.*` properties of `/v1/config`. As in Iceberg's clients, an override wins
    /// over a configured header, which wins over a default. Invalid and reserved headers are ignored.
    pub(super) fn with_server_config(&self, config: &ServerConfig) -> HeaderMap {
        let valid = |(name, value): (&str, &str)| validate(name, value).ok();
        let defaults = config.default_headers().filter_map(valid).take(HEADERS_MAX);
        let overrides = config.override_headers().filter_map(valid).take(HEADERS_MAX);
        let configured = self.0.iter().map(|(name, value)| (name.clone(), value.clone()));
        let mut headers = HeaderMap::new();
        for (name, value) in defaults.chain(configured).chain(overrides) {
            headers.insert(name, value);
        }
        headers
    }

    /// Returns only the headers that select a tenant and grant no access.
    pub(super) fn tenant_only(&self) -> RequestHeaders {
        let mut headers = HeaderMap::new();
        self.add_tenant_defaults(&mut headers);
        RequestHeaders(headers)
    }

    /// Adds the tenant headers that a caller of the proxy left out. Any other header may be a credential, and would
    /// give every caller the node's rights.
    pub fn add_tenant_defaults(&self, request: &mut HeaderMap) {
        for (name, value) in self.0.iter().filter(|it| TENANT_HEADERS.contains(&it.0.as_str())) {
            request.entry(name).or_insert_with(|| value.clone());
        }
    }
}

fn validate(name: &str, value: &str) -> Result<(HeaderName, HeaderValue), String> {
    let name: HeaderName = name.trim_matches(' ').parse().map_err(|_| "an invalid header name")?;
    if let Some(reason) = reserved(name.as_str()) {
        return Err(format!("the reserved header {name} ({reason})"));
    }
    if value.len() > VALUE_BYTES_MAX {
        return Err(format!("a value of more than {VALUE_BYTES_MAX} bytes for {name}"));
    }
    if !value.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()) {
        return Err(format!("a line break, control or non-ASCII character in the value of {name}"));
    }
    let mut value = HeaderValue::from_str(value.trim()).expect("printable ASCII");
    value.set_sensitive(true);
    Ok((name, value))
}

/// Why a header cannot be configured.
fn reserved(name: &str) -> Option<&'static str> {
    if name == "x-iceberg-access-delegation" {
        return Some("set catalog.vended_credentials = true instead");
    }
    if hop::is_client_auth(name) {
        return Some("set catalog.token, or see catalog.auth");
    }
    let is_protocol =
        hop::is_hop_by_hop(name) || name.starts_with("if-") || PROTOCOL_HEADERS.contains(&name);
    is_protocol.then_some("the node controls it; remove it")
}

/// Shows the header names in command-line syntax, with their values hidden.
impl fmt::Display for RequestHeaders {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs: Vec<String> = self.0.keys().map(|name| format!("{name}={HIDDEN}")).collect();
        formatter.write_str(&pairs.join(","))
    }
}

impl fmt::Debug for RequestHeaders {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "RequestHeaders({self})")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn no_input_puts_a_control_character_into_a_header_or_a_value_into_an_error(
            name in "[a-zA-Z :\r\n-]{0,6}",
            value in "([a-z =:\r\n\0é%]|%0[adAD0]|%2[05C]){0,8}",
        ) {
            let mut headers = RequestHeaders::default();
            let result = headers.add_encoded(&format!("{name}=s3cr3t{value}"));
            let shown = format!("{result:?} {headers:?}");
            prop_assert!(!shown.contains("s3cr3t"));
            prop_assert_eq!(headers.0.len(), usize::from(result.is_ok()));
            let mut bytes = headers.0.values().flat_map(HeaderValue::as_bytes);
            prop_assert!(bytes.all(|byte| (b' '..=b'~').contains(byte)));
        }
    }
}
