//! The parts of an authenticated request: the names in its path, its parameters and its body.
//! All of them are bounded before an operation sees them.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::header::CACHE_CONTROL;
use http::request::Parts;
use http::{HeaderMap, StatusCode};
use nilas_http::body::{self, BodyError};
use nilas_http::caller::NodeKey;
use nilas_iceberg::catalog::{Namespace, TableName};
use nilas_iceberg::maintenance::CALLER_PARAMETER;
use nilas_service::access::Mode;
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;

use crate::Catalog;
use crate::error::{Kind, Result, bad_request};
use crate::journal::Actor;
use crate::names::{SEPARATOR, check_name};

pub(super) const REQUEST_BYTES_MAX: usize = 16 << 20;
const DELEGATION: &str = "x-iceberg-access-delegation";

pub(super) struct Call {
    pub(super) catalog: Arc<Catalog>,
    pub(super) key: NodeKey,
    pub(super) target: Target,
    pub(super) head: Parts,
    pub(super) body: Vec<u8>,
}

/// The names in a path. Those that it lacks are empty.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Target {
    pub(super) namespace: Namespace,
    table: String,
}

impl Target {
    /// Matches a path against the template of an endpoint.
    pub(super) fn parse(template: &str, path: &str, headers: &HeaderMap) -> Option<Self> {
        // Iceberg's Java client encodes a space as a plus sign, and always escapes a real one. Others do neither.
        let client = headers.get("x-client-version").map_or(&[][..], |value| value.as_bytes());
        let plus = if client.starts_with(b"Apache Iceberg") { " " } else { "+" };
        let decode = |segment: &str| {
            percent_decode_str(&segment.replace('+', plus)).decode_utf8().ok().map(String::from)
        };
        let (mut target, mut segments) = (Self::default(), path.split('/'));
        for expected in template.split('/') {
            match (expected, segments.next()?) {
                ("{namespace}", segment) => target.namespace = split_levels(&decode(segment)?),
                ("{table}" | "{view}", segment) => target.table = decode(segment)?,
                (_, segment) if segment == expected => {}
                _ => return None,
            }
        }
        segments.next().is_none().then_some(target)
    }

    pub(super) fn table(&self) -> TableName {
        self.table_named(self.table.clone())
    }

    pub(super) fn table_named(&self, name: String) -> TableName {
        TableName { namespace: self.namespace.clone(), name }
    }
}

pub(super) fn split_levels(text: &str) -> Namespace {
    Namespace(text.split(SEPARATOR).map(str::to_owned).collect())
}

impl Call {
    pub(super) fn json<T: DeserializeOwned>(&self) -> Result<T> {
        let parsed = serde_json::from_slice(&self.body);
        parsed.map_err(|error| bad_request(format!("the request's body is invalid: {error}")))
    }

    /// How old a state the caller accepts, by `Cache-Control: max-age=SECONDS`.
    pub(super) fn age_max(&self) -> Option<Duration> {
        let directive = self.head.headers.get(CACHE_CONTROL)?.to_str().ok()?;
        directive.strip_prefix("max-age=")?.parse().ok().map(Duration::from_secs)
    }

    /// Vended credentials replace a client's own, which may allow more. A client declines them with a header that does
    /// not list them. Without the header it gets them, since released clients may have no others.
    pub(super) fn wants_credentials(&self) -> bool {
        if !self.head.headers.contains_key(DELEGATION) {
            return true;
        }
        let values = self.head.headers.get_all(DELEGATION).iter();
        let mut kinds = values.flat_map(|it| it.to_str()).flat_map(|it| it.split(','));
        kinds.any(|it| it.trim().replace('_', "-").eq_ignore_ascii_case("vended-credentials"))
    }

    /// Whom the journal names. Only an admin key can speak for another, and the journal then names both.
    pub(super) fn actor(&self) -> Actor {
        let sender = Actor::of(&self.key);
        match self.parameter(CALLER_PARAMETER).filter(|it| check_name(it).is_ok()) {
            Some(key) if self.key.mode() == Mode::Admin => Actor { key, through: Some(sender.key) },
            _ => sender,
        }
    }

    pub(super) fn parameter(&self, name: &str) -> Option<String> {
        form_value(self.head.uri.query()?.as_bytes(), name)
    }
}

pub(super) fn form_value(form: &[u8], name: &str) -> Option<String> {
    form_urlencoded::parse(form).find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
}

pub(super) fn no_content() -> Response {
    StatusCode::NO_CONTENT.into_response()
}

pub(super) async fn read_body(body: Body, bytes_max: usize) -> Result<Vec<u8>> {
    body::read(body, bytes_max).await.map_err(|error| match error {
        BodyError::TooLarge(_) => Kind::TooLarge.error(format!("{error}; split it")),
        _ => bad_request(format!("{error}; send it again")),
    })
}

#[cfg(test)]
mod tests {
    use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn names_survive_both_ways_of_encoding(
            levels in prop::collection::vec("[a +%/.é?#2F]{1,5}", 1..3),
            table in "[a +%/.é?#2F]{1,5}",
            is_java: bool,
        ) {
            let mut headers = HeaderMap::new();
            if is_java {
                headers.insert("x-client-version", "Apache Iceberg 1.10.0".parse().unwrap());
            }
            let as_plus = if is_java { "%20" } else { "%2B" };
            let encode = |it: &str| utf8_percent_encode(it, NON_ALPHANUMERIC).to_string().replace(as_plus, "+");
            let path = format!("{}/tables/{}", encode(&levels.join(SEPARATOR)), encode(&table));
            let parsed = Target::parse("{namespace}/tables/{table}", &path, &headers);
            prop_assert_eq!(parsed, Some(Target { namespace: Namespace(levels), table }));
            prop_assert_eq!(Target::parse("{namespace}/tables", &path, &headers), None);
        }
    }
}
