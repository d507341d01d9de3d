//! A request with its query decoded. Each operation lists the parameters and headers that it
//! supports. Any other is rejected, never ignored.

use http::{HeaderMap, Method};
use nilas_base::Clock;
use nilas_net::{Code, query};

use super::failure::{Failure, Outcome, not_implemented, refused, refused_because};
use crate::{OriginRequest, RequestBody};

/// S3's limit on keys.
const KEY_BYTES_MAX: usize = 1024;

/// Parameters without effect: the operation's name, which some SDKs add. [`parse_query`] drops the
/// parameters of presigned URLs.
const QUERY_IGNORED: [&str; 1] = ["x-id"];

/// `x-amz-` headers that change nothing here: signatures, body framing, and hints.
const HEADERS_IGNORED: [&str; 11] = [
    "x-amz-api-version",
    "x-amz-content-sha256",
    "x-amz-date",
    "x-amz-decoded-content-length",
    "x-amz-request-payer",
    "x-amz-sdk-checksum-algorithm",
    "x-amz-security-token",
    "x-amz-te",
    "x-amz-trailer",
    "x-amz-user-agent",
    "x-amz-checksum-mode",
];

/// A request without its body.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub clock: Clock,
    pub method: Method,
    pub bucket_name: String,
    pub key: String,
    pub query: Vec<(String, String)>,
    pub headers: HeaderMap,
}

fn parse_query(query_raw: &str) -> Outcome<Vec<(String, String)>> {
    let bad = |_| refused_because(Code::InvalidURI, "the query has invalid percent-encoding");
    query::pairs(query_raw)
        .filter(|pair| !query::is_presign(pair.name))
        .map(|pair| {
            let name = query::decode(pair.name).map_err(bad)?.into_owned();
            Ok((name, pair.decoded().map_err(bad)?.into_owned()))
        })
        .collect()
}

impl Call {
    /// Splits a request into its decoded head and its body.
    pub(crate) fn decode(request: OriginRequest, clock: &Clock) -> Outcome<(Call, RequestBody)> {
        // The expectation is unknown to this origin, so it cannot be met.
        if request.headers.contains_key(http::header::EXPECT) {
            return Err(refused(Code::ExpectationFailed));
        }
        let call = Call {
            clock: clock.clone(),
            method: request.method,
            bucket_name: request.bucket,
            key: request.key.unwrap_or_default(),
            query: parse_query(&request.query_raw)?,
            headers: request.headers,
        };
        Ok((call, request.body))
    }

    /// The value of a query parameter.
    pub(crate) fn parameter(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// A parameter that is a number.
    pub(crate) fn number(&self, name: &'static str, default: u32) -> Outcome<u32> {
        match self.parameter(name) {
            None | Some("") => Ok(default),
            Some(text) => text.parse().map_err(|_| {
                refused_because(Code::InvalidArgument, format!("{name} is not a number: {text:?}"))
            }),
        }
    }

    /// Refuses a query that has other parameters than these.
    pub(crate) fn allow_parameters(&self, allowed: &[&str]) -> Outcome<()> {
        let known = |name: &str| allowed.contains(&name) || QUERY_IGNORED.contains(&name);
        match self.query.iter().find(|(name, _)| !known(name)) {
            Some((name, _)) => Err(not_implemented(&format!("the query parameter {name:?}"))),
            None => Ok(()),
        }
    }

    /// Rejects `x-amz-` headers other than these. A name that ends in `-` is a prefix.
    pub(crate) fn allow_headers(&self, allowed: &[&str]) -> Outcome<()> {
        let fits = |name: &str, known: &str| {
            name == known || (known.ends_with('-') && name.starts_with(known))
        };
        let unknown = self.headers.keys().map(|name| name.as_str()).find(|name| {
            name.starts_with("x-amz-")
                && !HEADERS_IGNORED.contains(name)
                && !allowed.iter().any(|known| fits(name, known))
        });
        match unknown {
            Some(name) => Err(not_implemented(&format!("the header {name}"))),
            None => Ok(()),
        }
    }

    /// A header's value as text. Invalid UTF-8 is rejected.
    pub(crate) fn header(&self, name: &str) -> Outcome<Option<&str>> {
        self.headers.get(name).map(|value| text_of(name, value.as_bytes())).transpose()
    }
}

/// A header's value as text.
pub(crate) fn text_of<'a>(name: &str, value: &'a [u8]) -> Outcome<&'a str> {
    std::str::from_utf8(value).map_err(|_| {
        refused_because(Code::InvalidArgument, format!("the header {name} is not UTF-8"))
    })
}

/// Rejects a key that is longer than S3 allows.
pub(crate) fn check_key(key: &str) -> Outcome<()> {
    if key.len() > KEY_BYTES_MAX {
        return Err(refused(Code::KeyTooLongError));
    }
    Ok(())
}

/// The 501 for an operation that is not mapped.
pub(crate) fn unknown(call: &Call) -> Failure {
    let parameters: Vec<&str> = call.query.iter().map(|(name, _)| name.as_str()).collect();
    not_implemented(&format!("{} with the parameters {parameters:?}", call.method))
}
