//! Scoped credentials, from issuing a token to the decision on a request.

use std::sync::Arc;

use nilas_net::Code;
use nilas_net::head::{Parsed, parse_head};
use nilas_net::operation::classify;
use nilas_net::target::Addressing;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::access::Mode::{Admin, ReadOnly, ReadWrite};
use crate::access::{Grant, KeysInBody, Roster, Session, SessionIssuer};

fn session(grants: &[(&str, &str, Mode)]) -> ScopedSession {
    let grants =
        grants.iter().map(|&(bucket, prefix, mode)| PrefixGrant::new(bucket, prefix, mode));
    ScopedSession::new("subject", UnixMillis(10), grants.collect())
}

fn holder(grants: &[(&str, &str, Mode)]) -> Arc<Grant> {
    let issuer = SessionIssuer::new(None).unwrap();
    let token = issuer.issue_scoped(&session(grants)).unwrap().session_token.unwrap();
    issuer.open_scoped(&token, &Roster::default(), UnixMillis(0)).unwrap()
}

/// `request` is a method and a path, and optionally ` | ` and a header.
pub(in crate::access) fn admits(grant: &Grant, request: &str) -> bool {
    let (line, header) = request.split_once(" | ").unwrap_or((request, "accept: */*"));
    let text = format!("{line} HTTP/1.1\r\nHost: h\r\n{header}\r\n\r\n");
    let Ok(Parsed::Whole(head, _)) = parse_head(text.as_bytes()) else { panic!("{request}") };
    let mut scratch = Vec::new();
    let target = Addressing::default().resolve("h", head.path_raw(), &mut scratch).unwrap();
    let classified = classify(&head, target.bucket.is_some(), target.key.is_some());
    grant.admits(&head, &target, classified).is_ok()
}

impl KeysInBody for Option<Vec<String>> {
    fn keys_in_body(&self) -> Option<&[String]> {
        self.as_deref()
    }
}

#[test]
fn a_token_opens_only_unchanged_unexpired_and_with_its_secret() {
    let (issuer, session) = (SessionIssuer::new(None).unwrap(), session(&[("b", "é/", ReadOnly)]));
    let token = issuer.issue_scoped(&session).unwrap().session_token.unwrap();
    let refusal = |token: &str, now| {
        issuer.open_scoped(token, &Roster::default(), UnixMillis(now)).unwrap_err().code
    };
    let grant = issuer.open_scoped(&token, &Roster::default(), UnixMillis(9)).unwrap();
    assert_eq!(**grant.scoped.as_ref().unwrap(), session);
    assert!(!grant.scope.covers_bucket("b"), "code that ignores the grants allows nothing");
    assert_eq!(refusal(&token, 10), Code::ExpiredToken);
    assert!(
        SessionIssuer::new(None)
            .unwrap()
            .open_scoped(&token, &Roster::default(), UnixMillis(0))
            .is_err()
    );
    for at in 0..token.len() {
        let other = if &token[at..=at] == "1" { "2" } else { "1" };
        let changed = [&token[..at], other, &token[at + 1..]].concat();
        assert_eq!([refusal(&changed, 0), refusal(&token[..at], 0)], [Code::InvalidToken; 2]);
    }
    let vended = Session { expires_at_ms: 10, ..Session::default() };
    let vended = issuer.issue(&vended).session_token.unwrap();
    assert_eq!(refusal(&vended, 0), Code::InvalidToken);
    assert_eq!(refusal(&vended.replace("nilas1.", "nilas2."), 0), Code::InvalidToken);
}

#[test]
fn grants_that_are_ambiguous_or_too_many_are_not_issued() {
    let issuer = SessionIssuer::new(None).unwrap();
    let refusal = |grants: &[(&str, &str, Mode)]| issuer.issue_scoped(&session(grants)).err();
    for bucket in ["", "*", "a/b", ".."] {
        assert_eq!(refusal(&[(bucket, "t/", ReadOnly)]), Some(ScopeError::Bucket(bucket.into())));
    }
    for prefix in ["t", "/", "/t/", "t//", "t/../", "./", "t\\u/"] {
        assert_eq!(refusal(&[("b", prefix, ReadOnly)]), Some(ScopeError::Prefix(prefix.into())));
    }
    assert_eq!(refusal(&[("b", "t/", Admin)]), Some(ScopeError::Admin));
    let table = ("lake", "nilas/tables/shop/orders-0123456789abcdef/", ReadWrite);
    assert_eq!(refusal(&[table; 70]), None);
    assert!(matches!(refusal(&[table; 90]), Some(ScopeError::TooLong(_))));
}

#[test]
fn requests_that_an_origin_could_read_otherwise_are_refused() {
    let grant = holder(&[("b", "t/", ReadWrite), ("b", "p+q/", ReadWrite), ("c", "", ReadWrite)]);
    for request in [
        "HEAD /b",
        "GET /b?location",
        "GET /c",
        "GET /b/p%2Bq/k",
        "GET /b/t/a+b?versionId=1&response-content-type=x&X-Amz-Expires=1",
        "PUT /b/t/k?x-id=PutObject | x-amz-acl: bucket-owner-full-control",
        "PUT /b/t/k | x-amz-meta-symlink: x",
        "PUT /b/t/k?partNumber=1&uploadId=u | x-amz-copy-source-range: bytes=0-1",
    ] {
        assert!(admits(&grant, request), "{request}");
        assert!(!admits(&holder(&[]), request), "{request}");
    }
    for request in [
        "GET /",
        "HEAD /d",
        "PUT /c",
        "POST /c",
        "DELETE /c",
        "DELETE /c//",
        "GET /b?x-amz-request-payer=requester",
        "GET /b?location&policy",
        "GET /b?list-type=2&prefix=t/&policy",
        "GET /b?prefix=t/&%70refix=u/",
        "GET /b?prefix=t/&marker=t/../u/",
        "GET /b/t/k?uploads",
        "GET /b/p+q/k",
        "DELETE /b/t/k?uploadId=../../u",
        "PUT /b/t/k?acl",
        "PUT /b/t/k?policy",
        "PUT /b/t/k?retention",
        "PUT /b/t/k?X-Amz-Copy-Source=b/u/k",
        "PUT /b/t/k | x-goog-copy-source: b/u/k",
        "PUT /b/t/k | x-amz-copy-source: b/t/%252E%252E/u/k",
        "PUT /b/t/k | x-amz-copy-source: b/t/k?versionId=/../../u",
        "PUT /b/t/k | x-amz-rename-source: u/k",
        "PUT /b/t/k | X-Amz-Acl: public-read",
        "PUT /b/t/k | x-amz-grant-read: id=x",
        "PUT /b/t/k | x-amz-meta-snowball-auto-extract: true",
    ] {
        assert!(!admits(&grant, request), "{request}");
    }
    assert!(grant.admits_touched("c", &None::<Vec<String>>).is_err());
}

/// Requests about the key `{k}` in the bucket `{b}`, and the mode that each needs there.
const REQUESTS: [(&str, Mode); 16] = [
    ("GET /{b}/{k}", ReadOnly),
    ("HEAD /{b}/{k}", ReadOnly),
    ("GET /{b}/{k}?uploadId=u", ReadOnly),
    ("GET /{b}?prefix={k}", ReadOnly),
    ("GET /{b}?list-type=2&prefix={k}", ReadOnly),
    ("GET /{b}?versions&prefix={k}", ReadOnly),
    ("GET /{b}?uploads&prefix={k}", ReadOnly),
    ("PUT /own/k | x-amz-copy-source: /{b}/{k}", ReadOnly),
    ("PUT /own/k?partNumber=1&uploadId=u | x-amz-copy-source: {b}/{k}", ReadOnly),
    ("PUT /{b}/{k}", ReadWrite),
    ("PUT /{b}/{k} | x-amz-copy-source: own/k", ReadWrite),
    ("DELETE /{b}/{k}", ReadWrite),
    ("POST /{b}/{k}?uploads", ReadWrite),
    ("PUT /{b}/{k}?partNumber=1&uploadId=u", ReadWrite),
    ("POST /{b}/{k}?uploadId=u", ReadWrite),
    ("DELETE /{b}/{k}?uploadId=u", ReadWrite),
];

proptest! {
    /// The model compares folders segment by segment.
    #[test]
    fn a_request_is_admitted_exactly_if_one_grant_covers_it(
        grants in prop::collection::vec(
            ("b2?", "(t2?/){0,2}", select(vec![ReadOnly, ReadWrite])),
            0..5,
        ),
        bucket in "b2?",
        key in r"(t2?/){0,2}(t|t2|/|\\|\.|\.\.){1,4}",
    ) {
        let segments: Vec<&str> = key.split('/').collect();
        let folders = &segments[..segments.len() - 1];
        let path = format!("/{}/", key.replace('\\', "/"));
        let is_plain = !path.starts_with("//") && !path.contains("/./") && !path.contains("/../");
        let mut grants: Vec<_> = grants.iter().map(|it| (&*it.0, &*it.1, it.2)).collect();
        let covering = grants.iter().filter(|(granted, prefix, _)| {
            let prefix: Vec<&str> = prefix.split_terminator('/').collect();
            is_plain && *granted == bucket && folders.starts_with(&prefix)
        });
        let highest = covering.map(|&(_, _, mode)| mode).max();

        grants.push(("own", "", ReadWrite));
        let grant = holder(&grants);
        let encoded: String = key.bytes().map(|byte| format!("%{byte:02X}")).collect();
        for (template, needed) in REQUESTS {
            let request = template.replace("{b}", &bucket).replace("{k}", &encoded);
            prop_assert_eq!(admits(&grant, &request), highest >= Some(needed), "{}", request);
        }
        let deleted = grant.admits_touched(&bucket, &Some(vec![key.clone()]));
        prop_assert_eq!(deleted.is_ok(), highest == Some(ReadWrite));
    }
}
