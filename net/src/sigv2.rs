//! Presigned URLs with Signature Version 2, which boto3 makes by default.
//!
//! The signature is an HMAC-SHA1 of the method, `Content-MD5`, `Content-Type`, the expiry, all `x-amz-*` headers, the
//! path with the bucket, and a fixed list of query parameters. A URL may carry the signed headers in its query.
//!
//! That leaves much unsigned, so a [`Link`] is not passed on as it came. It is translated into a request that has the
//! signed parts, the headers that any HTTP client sends, and no signature. The rest of the node sees only that request.
//! URLs of buckets are refused, because the prefix of a listing and the keys of DeleteObjects are not signed.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hmac::{Hmac, Mac};
use nilas_base::UnixMillis;
use sha1::Sha1;
use subtle::ConstantTimeEq;

use crate::head::{RequestHead, Version};
use crate::percent::{self, Plus};
use crate::query::{self, Pair};
use crate::sigv4::{Credentials, refusal};
use crate::target::Target;
use crate::{Code, S3Error};

/// The parameter that marks a query as signed with version 2.
pub(crate) const ACCESS_KEY: &str = "AWSAccessKeyId";
const EXPIRES: &str = "Expires";
const SIGNATURE: &str = "Signature";
/// The header or parameter with the session token.
pub const SESSION_TOKEN: &str = "x-amz-security-token";
/// The parameters that authenticate a link.
pub(crate) const AUTHENTICATION: [&str; 4] = [ACCESS_KEY, EXPIRES, SIGNATURE, SESSION_TOKEN];

/// The parameters of requests for objects that the signature covers.
const SIGNED_PARAMETERS: [&str; 16] = [
    "acl",
    "partNumber",
    "response-cache-control",
    "response-content-disposition",
    "response-content-encoding",
    "response-content-language",
    "response-content-type",
    "response-expires",
    "restore",
    "select",
    "select-type",
    "tagging",
    "torrent",
    "uploadId",
    "uploads",
    "versionId",
];

/// Headers that version 2 cannot sign but that are forwarded. Other unsigned headers might have a
/// meaning at some origin, and are dropped.
const UNSIGNED_HEADERS: [&str; 16] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-length",
    "expect",
    "expires",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "if-unmodified-since",
    "origin",
    "range",
    "traceparent",
    "transfer-encoding",
];

const USE_VERSION_4: &str =
    "Sign the URL with Signature Version 4; in boto3, use Config(signature_version=\"s3v4\").";

/// A request through a presigned URL, parsed but not yet verified.
pub struct Link {
    access_key: String,
    expires_seconds: u64,
    signature: Vec<u8>,
    string_to_sign: Vec<u8>,
    has_session_token: bool,
}

/// The decoded parts of a request that the signature covers, in the order in which they are signed.
#[derive(Default)]
struct SignedParts<'a> {
    /// By lower-case name.
    headers: BTreeMap<String, Vec<u8>>,
    parameters: BTreeMap<&'a str, Option<Vec<u8>>>,
    authentication: BTreeMap<&'a str, Vec<u8>>,
}

/// Whether a request's query claims a signature of version 2.
pub fn is_link(head: &RequestHead<'_>) -> bool {
    query::find(head.query_raw(), ACCESS_KEY).is_some()
}

impl Link {
    /// Parses a presigned request, and replaces the contents of `translated` with the head of the
    /// equivalent unsigned request.
    pub fn parse(
        head: &RequestHead<'_>,
        target: &Target<'_>,
        translated: &mut Vec<u8>,
    ) -> Result<Link, S3Error> {
        let (Some(bucket), Some(_)) = (target.bucket, target.key) else {
            return Err(denied(format!(
                "URLs with Signature Version 2 are accepted only for objects. {USE_VERSION_4}"
            )));
        };
        let mut parts = SignedParts::default();
        query::pairs(head.query_raw()).try_for_each(|pair| parts.add_parameter(pair))?;
        parts.add_headers(head);
        let [Some(access_key), Some(expires), Some(signature)] =
            [ACCESS_KEY, EXPIRES, SIGNATURE].map(|name| parts.authentication.remove(name))
        else {
            return Err(denied(
                "Query-string authentication requires the Signature, Expires and AWSAccessKeyId \
                 parameters",
            ));
        };
        let expires_seconds = std::str::from_utf8(&expires).ok().and_then(|it| it.parse().ok());
        let expires_seconds = expires_seconds
            .ok_or_else(|| denied("Expires must be a number of seconds since 1970."))?;
        let mut path = Vec::new();
        if target.is_virtual_host {
            path.push(b'/');
            percent::encode_query(bucket.as_bytes(), &mut path);
        }
        path.extend_from_slice(head.path_raw().as_bytes());
        *translated = parts.request_head(head);
        Ok(Link {
            access_key: String::from_utf8_lossy(&access_key).into_owned(),
            expires_seconds,
            signature,
            string_to_sign: parts.string_to_sign(head.method().name(), &expires, &path),
            has_session_token: parts.headers.contains_key(SESSION_TOKEN),
        })
    }

    /// Checks the expiry and the signature. Returns the [index](crate::sigv4::Credential::index) of the credential.
    pub fn verify<C: Credentials + ?Sized>(
        &self,
        credentials: &C,
        now: UnixMillis,
    ) -> Result<usize, S3Error> {
        let credential = credentials
            .find(&self.access_key)
            .ok_or_else(|| refusal::unknown_key(&self.access_key, self.has_session_token))?;
        let end = UnixMillis(self.expires_seconds.saturating_mul(1000));
        if now >= end {
            return Err(refusal::expired_at(end, now));
        }
        if !is_signature(&self.signature, credential.secret, &self.string_to_sign) {
            return Err(self.mismatch());
        }
        Ok(credential.index)
    }

    /// Shows what was signed, since the usual cause is a `Content-Type` that an HTTP client has added.
    fn mismatch(&self) -> S3Error {
        let text = String::from_utf8_lossy(&self.string_to_sign);
        let lines = text.split('\n').map(|line| match line.starts_with(SESSION_TOKEN) {
            true => "x-amz-security-token:(hidden)",
            false => line,
        });
        S3Error::new(Code::SignatureDoesNotMatch)
            .with(ACCESS_KEY, self.access_key.as_str())
            .with("StringToSign", lines.collect::<Vec<_>>().join("\n"))
    }
}

/// Whether `signature` is that of `message`, in base64. The comparison takes constant time.
pub(crate) fn is_signature(signature: &[u8], secret: &str, message: &[u8]) -> bool {
    let mut mac =
        Hmac::<Sha1>::new_from_slice(secret.as_bytes()).expect("HMAC takes a key of any length");
    mac.update(message);
    BASE64_STANDARD.encode(mac.finalize().into_bytes()).as_bytes().ct_eq(signature).into()
}

impl<'a> SignedParts<'a> {
    fn add_parameter(&mut self, pair: Pair<'a>) -> Result<(), S3Error> {
        // Base64 has no spaces, so a plus sign that a mail program has unescaped is still a plus
        // sign.
        let plus = if pair.name == SIGNATURE { Plus::Literal } else { Plus::Space };
        let mut value = Vec::new();
        percent::decode(pair.value.unwrap_or_default().as_bytes(), plus, &mut value).map_err(
            |bad| S3Error::because(Code::InvalidURI, format!("In a query parameter, {bad}.")),
        )?;
        let refuse = |problem: &str| denied(format!("The parameter {} {problem}", pair.name));
        let header = pair.name.to_ascii_lowercase();
        let is_repeated = if [ACCESS_KEY, EXPIRES, SIGNATURE].contains(&pair.name) {
            self.authentication.insert(pair.name, value).is_some()
        } else if SIGNED_PARAMETERS.contains(&pair.name) {
            if contains_parameter(&value) {
                return Err(refuse(&format!("contains another parameter. {USE_VERSION_4}")));
            }
            self.parameters.insert(pair.name, pair.value.map(|_| value)).is_some()
        } else if is_signed_header(&header) {
            let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte);
            if !header.bytes().all(is_name) || value.iter().any(u8::is_ascii_control) {
                return Err(refuse("is not a valid HTTP header."));
            }
            self.headers.insert(header, value.trim_ascii().to_vec()).is_some()
        } else {
            return Err(refuse(&format!(
                "is not signed. Remove it. If it is needed: {USE_VERSION_4}"
            )));
        };
        if is_repeated {
            return Err(refuse("appears twice. Send it once."));
        }
        Ok(())
    }

    /// A header replaces the parameter of the same name, so the header's value is what gets
    /// verified.
    fn add_headers(&mut self, head: &RequestHead<'_>) {
        for (name, _) in head.headers() {
            let name = name.to_ascii_lowercase();
            if is_signed_header(&name) {
                let value = head.headers_named(&name).collect::<Vec<_>>().join(&b',');
                self.headers.insert(name, value);
            }
        }
        // An empty `Content-MD5` or `Content-Type` is signed like a missing one.
        self.headers.retain(|name, value| name.starts_with("x-amz-") || !value.is_empty());
    }

    fn string_to_sign(&self, method: &str, expires: &[u8], path: &[u8]) -> Vec<u8> {
        let header = |name: &str| self.headers.get(name).map_or(&[][..], Vec::as_slice);
        let lines = [method.as_bytes(), header("content-md5"), header("content-type"), expires];
        let mut text = lines.join(&b'\n');
        text.push(b'\n');
        for (name, value) in self.headers.iter().filter(|(name, _)| name.starts_with("x-amz-")) {
            text.extend([name.as_bytes(), b":", value, b"\n"].concat());
        }
        text.extend_from_slice(path);
        self.write_query(&mut text, |value, text| text.extend_from_slice(value));
        text
    }

    fn write_query(&self, text: &mut Vec<u8>, write_value: fn(&[u8], &mut Vec<u8>)) {
        for (index, (name, value)) in self.parameters.iter().enumerate() {
            text.push(if index == 0 { b'?' } else { b'&' });
            text.extend_from_slice(name.as_bytes());
            if let Some(value) = value {
                text.push(b'=');
                write_value(value, text);
            }
        }
    }

    fn request_head(&self, sent: &RequestHead<'_>) -> Vec<u8> {
        let mut text = format!("{} {}", sent.method().name(), sent.path_raw()).into_bytes();
        self.write_query(&mut text, percent::encode_query);
        text.extend_from_slice(match sent.version() {
            Version::Http10 => b" HTTP/1.0\r\n",
            Version::Http11 => b" HTTP/1.1\r\n",
        });
        let mut write_header = |name: &str, value: &[u8]| {
            text.extend([name.as_bytes(), b": ", value, b"\r\n"].concat());
        };
        if !sent.host().is_empty() {
            write_header("host", sent.host().as_bytes());
        }
        // Replace the client's `Connection` header, which could name signed headers and so stop
        // them from being forwarded.
        write_header("connection", if sent.keep_alive() { b"keep-alive" } else { b"close" });
        for (name, value) in sent.headers() {
            if UNSIGNED_HEADERS.iter().any(|kept| kept.eq_ignore_ascii_case(name)) {
                write_header(name, value);
            }
        }
        for (name, value) in &self.headers {
            write_header(name, value);
        }
        text.extend_from_slice(b"\r\n");
        text
    }
}

fn is_signed_header(lower_case_name: &str) -> bool {
    lower_case_name.starts_with("x-amz-")
        || matches!(lower_case_name, "content-md5" | "content-type")
}

/// Values are signed unescaped, so `partNumber=1%26uploadId%3Du` has the signature of `partNumber=1&uploadId=u`.
/// Accepting it would let a link to a part replace the object, and a link to one version read another.
fn contains_parameter(value: &[u8]) -> bool {
    value.split(|byte| *byte == b'&').skip(1).any(|piece| {
        let name = piece.split(|byte| *byte == b'=').next();
        SIGNED_PARAMETERS.iter().any(|signed| name == Some(signed.as_bytes()))
    })
}

fn denied(message: impl Into<std::borrow::Cow<'static, str>>) -> S3Error {
    S3Error::because(Code::AccessDenied, message)
}
