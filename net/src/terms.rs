//! The terms of a request: whether the client pays for it (`x-amz-request-payer`), and which
//! account must own the bucket (`x-amz-expected-bucket-owner`). They affect whether the origin
//! allows a read, not what it returns. Presigned URLs carry them as query parameters.

use crate::head::RequestHead;
use crate::query;

/// The header or parameter by which a client accepts the charges of a requester-pays bucket.
pub const REQUEST_PAYER: &str = "x-amz-request-payer";
/// The only valid value of [`REQUEST_PAYER`].
pub const REQUESTER: &str = "requester";
/// The header or parameter that names the account that must own the bucket.
pub const EXPECTED_BUCKET_OWNER: &str = "x-amz-expected-bucket-owner";

/// AWS account IDs have 12 digits; other stores use names.
const OWNER_BYTES_MAX: usize = 64;

/// A request's terms; by default there are none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Terms<'a> {
    /// Whether the client accepts the charges.
    pub requester_pays: bool,
    /// The account that must own the bucket: ASCII letters, digits, `-` and `_`.
    pub expected_owner: Option<&'a str>,
}

impl<'a> Terms<'a> {
    /// Reads the terms from a request's headers and query. Returns `None` if a value is unusual or
    /// two values conflict; the origin must then decide.
    pub fn of(head: &RequestHead<'a>) -> Option<Terms<'a>> {
        let values = |name: &'static str| {
            let in_query = query::pairs(head.query_raw()).filter(move |pair| pair.is(name));
            let in_query = in_query.map(|pair| pair.value.unwrap_or_default().as_bytes());
            head.headers_named(name).chain(in_query)
        };
        let mut terms = Terms::default();
        for payer in values(REQUEST_PAYER) {
            (payer == REQUESTER.as_bytes()).then_some(())?;
            terms.requester_pays = true;
        }
        for owner in values(EXPECTED_BUCKET_OWNER) {
            let owner = std::str::from_utf8(owner).ok().filter(|owner| is_account(owner))?;
            (*terms.expected_owner.get_or_insert(owner) == owner).then_some(())?;
        }
        Some(terms)
    }
}

fn is_account(text: &str) -> bool {
    (1..=OWNER_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::{Parsed, parse_head};

    #[test]
    fn terms_are_read_from_headers_and_query_unless_they_are_unusual() {
        let terms = |requester_pays, expected_owner| Some(Terms { requester_pays, expected_owner });
        for (query, headers, expected) in [
            ("", "", terms(false, None)),
            ("", "X-Amz-Request-Payer: requester\r\n", terms(true, None)),
            ("x-amz-request-payer=requester", "", terms(true, None)),
            ("x-amz-expected-bucket-owner=12", "", terms(false, Some("12"))),
            (
                "x-amz-request-payer=requester&x-amz-expected-bucket-owner=12",
                "x-amz-expected-bucket-owner: 12\r\n",
                terms(true, Some("12")),
            ),
            ("x-amz-expected-bucket-owner=13", "x-amz-expected-bucket-owner: 12\r\n", None),
            ("x-amz-expected-bucket-owner=%31", "", None),
            ("x-amz-expected-bucket-owner", "", None),
            ("", "x-amz-expected-bucket-owner: 1, 2\r\n", None),
            ("", "x-amz-request-payer: owner\r\n", None),
        ] {
            let request = format!("GET /b/k?{query} HTTP/1.1\r\nHost: h\r\n{headers}\r\n");
            let Ok(Parsed::Whole(head, _)) = parse_head(request.as_bytes()) else {
                panic!("{request}")
            };
            assert_eq!(Terms::of(&head), expected, "{request}");
        }
    }
}
