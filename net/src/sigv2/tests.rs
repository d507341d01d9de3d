//! Tests of Signature Version 2 URLs. botocore generated them at the time [`NOW`], with a lifetime
//! of 600 seconds.

use super::*;
use crate::head::{Parsed, parse_head};
use crate::sigv4::Credential;
use crate::target::Addressing;

const NOW: UnixMillis = UnixMillis(1_369_353_600_000);
const KEY: &str = "AWSAccessKeyId=AKIAIOSFODNN7EXAMPLE&Expires=1369354200";

const GET: &str = "GET /lake/a%20b%2Bc%25/%C3%BC%3F%23%26%3D~%2A//../x?KEY\
    &Signature=axAL0ByA9WYYqrsyY24VyE5uiAA%3D";
const VERSION: &str = "GET /lake/k?versionId=a%2Bb&response-content-type=text%2Fcsv&partNumber=1\
    &response-content-disposition=attachment%3B%20filename%3D%22a%20b%26c.csv%22&KEY\
    &Signature=Tx%2Bh8drh5JIoS6uvQ%2FET8w5rXLU%3D&x-amz-request-payer=requester\
    &x-amz-checksum-mode=ENABLED";
const PUT: &str = "PUT /lake/k?KEY&Signature=bMaPJDvfMaAD57PlvT4t0km4FI4%3D&content-type=text%2Fcsv\
    &content-md5=aaa%3D&x-amz-meta-foo=b%20%20c&x-amz-acl=private&x-amz-tagging=a%3Db";
const PART: &str =
    "PUT /lake/k?partNumber=2&uploadId=u&KEY&Signature=2SLyXHe6Jr7KIttniqhy6xqYEmc%3D";
const UPLOADS: &str = "POST /lake/k?uploads&KEY&Signature=syv3IRRD6abwcRixYFjcahf83DA%3D";
const LISTING: &str = "GET /lake/?prefix=p&KEY&Signature=BlWYJjOSvjCSZ2JlDo8bi5IZ%2BLs%3D";
/// For the host `lake.s3.test`.
const SESSION: &str = "HEAD /k?KEY&Signature=bEJN8gmbo8ABf%2BhxA1uRMELJvVU%3D\
    &x-amz-security-token=to%2Bk%2Fen%3D";

struct One;

impl Credentials for One {
    fn find(&self, access_key: &str) -> Option<Credential<'_>> {
        let secret = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
        (access_key == "AKIAIOSFODNN7EXAMPLE").then_some(Credential { index: 7, secret })
    }
}

/// Verifies a request and returns its translated head.
fn send_to(host: &str, line: &str, headers: &str, now: UnixMillis) -> Result<String, S3Error> {
    let text = format!("{} HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n", line.replace("KEY", KEY));
    let Ok(Parsed::Whole(head, _)) = parse_head(text.as_bytes()) else { panic!("{text}") };
    let (mut scratch, mut translated) = (Vec::new(), Vec::new());
    let addressing = Addressing::new(["s3.test".to_owned()]);
    let target = addressing.resolve(head.host(), head.path_raw(), &mut scratch).unwrap();
    assert_eq!(Link::parse(&head, &target, &mut translated)?.verify(&One, now)?, 7);
    Ok(String::from_utf8(translated).unwrap())
}

fn send(line: &str, headers: &str) -> Result<String, S3Error> {
    send_to("h", line, headers, NOW)
}

#[test]
fn botocores_links_verify_until_they_expire() {
    for link in [GET, VERSION, PUT, PART, UPLOADS, &VERSION.replace("Tx%2B", "Tx+")] {
        let translated = send_to("h", link, "", UnixMillis(NOW.0 + 599_999)).unwrap();
        assert!(!translated.contains("Signature") && !translated.contains("AKIA"), "{translated}");
        let error = send_to("h", link, "", UnixMillis(NOW.0 + 600_000)).unwrap_err();
        assert_eq!((error.code, &*error.message), (Code::AccessDenied, "Request has expired"));
    }
    send_to("lake.s3.test:9000", SESSION, "", NOW).unwrap();
}

#[test]
fn the_translation_has_the_signed_headers_and_only_harmless_others() {
    let headers = "Content-Type: text/csv\r\nContent-Length: 3\r\nConnection: close, x-amz-acl\r\n\
        X-HTTP-Method-Override: DELETE\r\nReferer: http://h/?Signature=s\r\n";
    assert_eq!(
        send(PUT, headers).unwrap(),
        "PUT /lake/k HTTP/1.1\r\nhost: h\r\nconnection: close\r\nContent-Length: 3\r\n\
         content-md5: aaa=\r\ncontent-type: text/csv\r\nx-amz-acl: private\r\n\
         x-amz-meta-foo: b  c\r\nx-amz-tagging: a=b\r\n\r\n"
    );
}

#[test]
fn a_changed_link_is_refused() {
    use Code::{AccessDenied as Denied, SignatureDoesNotMatch as Mismatch};
    for (link, from, to, code) in [
        (GET, "GET", "HEAD", Mismatch),
        (GET, "/x?", "/y?", Mismatch),
        (GET, "KEY", "KEY&versionId=1", Mismatch),
        (GET, "KEY", "KEY&acl", Mismatch),
        (GET, "KEY", "KEY&x-amz-request-payer=requester", Mismatch),
        (GET, "KEY", &KEY.replace("4200", "4201"), Mismatch),
        (GET, "KEY", &KEY.replace("AKIA", "ASIA"), Code::InvalidAccessKeyId),
        (GET, "KEY", &KEY.replace("1369354200", "soon"), Denied),
        (GET, "KEY", "KEY&Expires=9999999999", Denied),
        (GET, "KEY", "KEY&retention", Denied),
        (GET, "KEY", "KEY&version%49d=1", Denied),
        (GET, "KEY", "KEY&versionId=%", Code::InvalidURI),
        (GET, "&Signature=axAL0ByA9WYYqrsyY24VyE5uiAA%3D", "", Denied),
        (VERSION, "versionId=a%2Bb&", "", Mismatch),
        (VERSION, "KEY", "KEY&versionId=c", Denied),
        (PUT, "&x-amz-acl=private", "", Mismatch),
        (LISTING, "prefix=p&", "", Denied),
        // These have the string to sign of the original.
        (PART, "2&uploadId=u", "2%26uploadId%3Du", Denied),
        (
            PUT,
            "c&x-amz-acl=private&x-amz-tagging=a%3Db",
            "c%0Ax-amz-tagging:a%3Db&x-amz-acl=private",
            Denied,
        ),
    ] {
        assert!(link.contains(from), "{from}");
        assert_eq!(send(&link.replace(from, to), "").unwrap_err().code, code, "{to}");
    }
}

#[test]
fn a_header_that_was_not_signed_is_refused() {
    for (link, headers) in [
        (PART, "x-amz-copy-source: lake/secret\r\n"),
        (PART, "Content-Type: text/html\r\n"),
        (PUT, "Content-Type: text/html\r\n"),
        (PUT, "Content-Type: text/csv\r\nContent-Type: text/html\r\n"),
        (PUT, "X-Amz-Acl: public-read\r\n"),
    ] {
        assert_eq!(send(link, headers).unwrap_err().code, Code::SignatureDoesNotMatch, "{headers}");
    }
}

#[test]
fn a_mismatch_shows_neither_the_token_nor_the_signature() {
    let error = send_to("pond.s3.test", SESSION, "", NOW).unwrap_err();
    let text = format!("{error:?}");
    assert!(text.contains("/pond/k") && !text.contains("to+k") && !text.contains("bEJN"), "{text}");
}
