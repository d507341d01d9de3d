//! Raw query strings. Pairs are left as sent, and are decoded only on demand. As in S3, `+` is a
//! space. Empty segments (`&&`) are skipped.

use std::borrow::Cow;

use crate::ascii::{split_once, split_unless_empty};
use crate::percent::{self, BadEscape, Plus};
use crate::{Sink, sigv2};

/// One `name=value` pair as sent. A name without `=` has no value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pair<'a> {
    /// Not decoded.
    pub name: &'a str,
    /// Not decoded.
    pub value: Option<&'a str>,
    /// Whether the name contains an escape. Almost none does, so most names are compared without
    /// decoding.
    is_name_escaped: bool,
}

/// The authentication parameters of a presigned URL. They are not forwarded.
const PRESIGN: [&str; 8] = [
    "X-Amz-Algorithm",
    "X-Amz-Credential",
    "X-Amz-Date",
    "X-Amz-Expires",
    "X-Amz-SignedHeaders",
    "X-Amz-Signature",
    "X-Amz-Security-Token",
    "X-Amz-Content-Sha256",
];

/// The pairs of a raw query, in order.
#[inline]
pub fn pairs(query_raw: &str) -> impl Iterator<Item = Pair<'_>> + Clone {
    split_unless_empty(query_raw, b'&').filter(|piece| !piece.is_empty()).map(Pair::of)
}

/// The first pair of this (decoded) name.
pub fn find<'a>(query_raw: &'a str, name: &str) -> Option<Pair<'a>> {
    pairs(query_raw).find(|pair| pair.is(name))
}

/// Decodes a name or value, borrowing it if it has no escapes. Invalid UTF-8 becomes U+FFFD.
pub fn decode(raw: &str) -> Result<Cow<'_, str>, BadEscape> {
    if percent::is_plain(raw.as_bytes(), Plus::Space) {
        return Ok(Cow::Borrowed(raw));
    }
    let mut decoded = Vec::with_capacity(raw.len());
    percent::decode(raw.as_bytes(), Plus::Space, &mut decoded)?;
    Ok(Cow::Owned(match String::from_utf8(decoded) {
        Ok(text) => text,
        Err(error) => String::from_utf8_lossy(error.as_bytes()).into_owned(),
    }))
}

/// Writes the query without the authentication parameters of a presigned URL. Other pairs are
/// unchanged.
pub fn without_presign<S: Sink + ?Sized>(query_raw: &str, sink: &mut S) {
    let is_version_2 = !query_raw.is_empty() && find(query_raw, sigv2::ACCESS_KEY).is_some();
    let mut first = true;
    for piece in query_raw.split('&').filter(|piece| !piece.is_empty()) {
        let pair = Pair::of(piece);
        if pair.is_presign()
            || (is_version_2 && sigv2::AUTHENTICATION.iter().any(|name| pair.is(name)))
        {
            continue;
        }
        if !first {
            sink.put(b"&");
        }
        first = false;
        sink.put(piece.as_bytes());
    }
}

/// Whether the raw name is a parameter of presigned URLs.
pub fn is_presign(name: &str) -> bool {
    Pair::of(name).is_presign()
}

impl<'a> Pair<'a> {
    /// Parses one segment between ampersands.
    fn of(piece: &'a str) -> Pair<'a> {
        let (name, value) = match split_once(piece, b'=') {
            Some((name, value)) => (name, Some(value)),
            None => (piece, None),
        };
        Pair { name, value, is_name_escaped: !percent::is_plain(name.as_bytes(), Plus::Space) }
    }

    /// Whether the decoded name is `name`.
    pub fn is(&self, name: &str) -> bool {
        if self.is_name_escaped {
            return decode(self.name).is_ok_and(|decoded| decoded == name);
        }
        self.name == name
    }

    /// Whether this is an authentication parameter of a presigned URL.
    pub fn is_presign(&self) -> bool {
        PRESIGN.iter().any(|known| self.is(known))
    }

    /// The decoded value; empty when there is none.
    pub fn decoded(&self) -> Result<Cow<'a, str>, BadEscape> {
        decode(self.value.unwrap_or(""))
    }

    /// Passes the decoded value to `take` in pieces, without allocating.
    pub(crate) fn decode_pieces(&self, take: impl FnMut(&[u8])) -> Result<(), BadEscape> {
        percent::decode_pieces(self.value.unwrap_or("").as_bytes(), Plus::Space, take)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_keep_their_order_and_encoding() {
        let found: Vec<_> =
            pairs("a=1&b&&c=%20=+&=x").map(|pair| (pair.name, pair.value)).collect();
        assert_eq!(found, [("a", Some("1")), ("b", None), ("c", Some("%20=+")), ("", Some("x"))]);
    }

    #[test]
    fn names_are_found_through_their_escapes() {
        let pair = find("version%49d=x%2By+z", "versionId").expect("it is there");
        assert_eq!(pair.decoded().expect("well formed"), "x+y z");
    }

    #[test]
    fn only_authentication_is_removed_from_a_presigned_query() {
        let mut rest = Vec::new();
        without_presign(
            "a=1&X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Signature=f&x-id=GetObject&X-Amz-Security%2DToken=t",
            &mut rest,
        );
        assert_eq!(rest, b"a=1&x-id=GetObject");
    }

    #[test]
    fn a_broken_escape_is_an_error_not_a_guess() {
        assert!(decode("%").is_err() && decode("%f").is_err());
        assert_eq!(decode("%ff").expect("well formed"), "\u{fffd}");
    }
}
