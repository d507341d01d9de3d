//! Percent-encoding as in S3: everything but the unreserved characters is escaped, except `/` in
//! keys. Decoding is strict and is applied once. `+` is literal in a path and a space in a query.

use crate::Sink;
use crate::ascii::all;

/// A `%` that is not followed by two hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the percent sign at byte {at} is not followed by two hexadecimal digits")]
pub struct BadEscape {
    /// The byte offset of the percent sign.
    pub at: usize,
}

/// How `+` is decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plus {
    /// As itself, in a path.
    Literal,
    /// As a space, in a query.
    Space,
}

const HEX_UPPER: &[u8; 16] = b"0123456789ABCDEF";

/// Whether the byte is unreserved in RFC 3986. Branch-free.
#[inline(always)]
pub(crate) const fn is_unreserved(byte: u8) -> bool {
    ((byte | 0x20).wrapping_sub(b'a') < 26)
        | (byte.wrapping_sub(b'0') < 10)
        | (byte.wrapping_sub(b'-') < 2)
        | (byte == b'_')
        | (byte == b'~')
}

const fn unreserved_table(with_slash: bool) -> [bool; 256] {
    let mut table = [false; 256];
    let mut byte = 0;
    while byte < 256 {
        table[byte] = is_unreserved(byte as u8);
        byte += 1;
    }
    table[b'/' as usize] = with_slash;
    table
}

static UNRESERVED: [bool; 256] = unreserved_table(false);
static UNRESERVED_IN_PATH: [bool; 256] = unreserved_table(true);

/// Encodes a key or path, leaving `/` unescaped.
pub fn encode_path<S: Sink + ?Sized>(decoded: &[u8], sink: &mut S) {
    encode(decoded, sink, |byte| UNRESERVED_IN_PATH[usize::from(byte)]);
}

/// Encodes a query name or value: `/` becomes `%2F`.
pub fn encode_query<S: Sink + ?Sized>(decoded: &[u8], sink: &mut S) {
    encode(decoded, sink, |byte| UNRESERVED[usize::from(byte)]);
}

/// Escapes the bytes that are illegal in a raw path or query (`#`, quotes, braces, non-ASCII and so
/// on), so that any HTTP client accepts it. Existing escapes are preserved, so the result decodes
/// to the same text.
pub fn escape_illegal<S: Sink + ?Sized>(raw: &[u8], sink: &mut S) {
    encode(
        raw,
        sink,
        |byte| matches!(byte, b'!' | b'$'..=b';' | b'=' | b'?'..=b'Z' | b'_' | b'a'..=b'z' | b'~'),
    );
}

fn encode<S: Sink + ?Sized>(text: &[u8], sink: &mut S, stays: impl Fn(u8) -> bool) {
    let mut rest = text;
    while !rest.is_empty() {
        let plain = rest.iter().position(|&byte| !stays(byte)).unwrap_or(rest.len());
        if plain > 0 {
            sink.put(&rest[..plain]);
        }
        let Some(&byte) = rest.get(plain) else { return };
        sink.put(&[b'%', HEX_UPPER[usize::from(byte >> 4)], HEX_UPPER[usize::from(byte & 15)]]);
        rest = &rest[plain + 1..];
    }
}

/// Whether an encoding escapes `/`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Slash {
    Kept,
    Encoded,
}

/// Decodes and encodes again in one pass: the canonical form of a raw path or query part.
pub(crate) fn recode<S: Sink + ?Sized>(
    raw: &[u8],
    plus: Plus,
    slash: Slash,
    sink: &mut S,
) -> Result<(), BadEscape> {
    let table = if slash == Slash::Kept { &UNRESERVED_IN_PATH } else { &UNRESERVED };
    let stays = |byte: u8| table[usize::from(byte)];
    let mut at = 0;
    while at < raw.len() {
        let plain = raw[at..].iter().position(|&byte| !stays(byte)).unwrap_or(raw.len() - at);
        if plain > 0 {
            sink.put(&raw[at..at + plain]);
            at += plain;
            continue;
        }
        let (byte, width) = match raw[at] {
            b'%' => (escaped_byte(raw, at).ok_or(BadEscape { at })?, 3),
            b'+' if plus == Plus::Space => (b' ', 1),
            byte => (byte, 1),
        };
        encode(&[byte], sink, stays);
        at += width;
    }
    Ok(())
}

/// Whether [`recode`] would leave the path unchanged. This is true of the paths that SDKs send.
pub(crate) fn is_canonical_path(raw: &[u8]) -> bool {
    let is_needed_escape = |at: usize| {
        escaped_byte(raw, at).is_some_and(|byte| !UNRESERVED_IN_PATH[usize::from(byte)])
            && !raw[at + 1..at + 3].iter().any(u8::is_ascii_lowercase)
    };
    all(raw, |byte| is_unreserved(byte) | (byte == b'/') | (byte == b'%'))
        && memchr::memchr_iter(b'%', raw).all(is_needed_escape)
}

/// Appends the decoded text to `decoded`. Its existing contents are preserved, even on error.
pub fn decode(raw: &[u8], plus: Plus, decoded: &mut Vec<u8>) -> Result<(), BadEscape> {
    decode_pieces(raw, plus, |piece| decoded.extend_from_slice(piece))
}

/// As `decode`, without allocating: passes the decoded bytes to `take` in order, up to the first
/// bad escape.
pub(crate) fn decode_pieces(
    raw: &[u8],
    plus: Plus,
    mut take: impl FnMut(&[u8]),
) -> Result<(), BadEscape> {
    let mut at = 0;
    while let Some(plain) = first_escape(&raw[at..], plus) {
        take(&raw[at..at + plain]);
        at += plain;
        let (byte, width) = match raw[at] {
            b'%' => (escaped_byte(raw, at).ok_or(BadEscape { at })?, 3),
            _ => (b' ', 1),
        };
        take(&[byte]);
        at += width;
    }
    take(&raw[at..]);
    Ok(())
}

/// Whether decoding would change nothing.
pub(crate) fn is_plain(raw: &[u8], plus: Plus) -> bool {
    first_escape(raw, plus).is_none()
}

fn first_escape(raw: &[u8], plus: Plus) -> Option<usize> {
    match plus {
        Plus::Literal => memchr::memchr(b'%', raw),
        Plus::Space => memchr::memchr2(b'%', b'+', raw),
    }
}

fn escaped_byte(raw: &[u8], at: usize) -> Option<u8> {
    let high = hex_digit(*raw.get(at + 1)?)?;
    let low = hex_digit(*raw.get(at + 2)?)?;
    Some(high << 4 | low)
}

pub(crate) fn hex_digit(byte: u8) -> Option<u8> {
    match byte {
        b'0'..=b'9' => Some(byte - b'0'),
        b'a'..=b'f' => Some(byte - b'a' + 10),
        b'A'..=b'F' => Some(byte - b'A' + 10),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn decoded(raw: &str, plus: Plus) -> Result<Vec<u8>, BadEscape> {
        let mut out = Vec::new();
        decode(raw.as_bytes(), plus, &mut out).map(|()| out)
    }

    fn encoded(text: &[u8]) -> String {
        let mut out = Vec::new();
        encode_path(text, &mut out);
        String::from_utf8(out).expect("only ASCII is written")
    }

    #[test]
    fn keys_are_encoded_as_s3_does() {
        for (key, expected) in [
            ("a/b", "a/b"),
            ("a b+c", "a%20b%2Bc"),
            ("x@y=z:1", "x%40y%3Dz%3A1"),
            ("100%", "100%25"),
            ("#?", "%23%3F"),
            ("ü", "%C3%BC"),
            ("-._~", "-._~"),
        ] {
            assert_eq!(encoded(key.as_bytes()), expected);
        }
    }

    #[test]
    fn a_plus_is_a_plus_in_a_path_and_a_space_in_a_query() {
        assert_eq!(decoded("a+b", Plus::Literal).expect("well formed"), b"a+b");
        assert_eq!(decoded("a+b", Plus::Space).expect("well formed"), b"a b");
    }

    #[test]
    fn decoding_is_done_once() {
        assert_eq!(decoded("%252F", Plus::Literal).expect("well formed"), b"%2F");
    }

    #[test]
    fn an_incomplete_escape_is_rejected_with_its_offset() {
        for (raw, at) in [("%", 0), ("a%", 1), ("ab%4", 2), ("%zz", 0), ("%2%20", 0), ("x%+1", 1)] {
            assert_eq!(decoded(raw, Plus::Literal), Err(BadEscape { at }), "{raw}");
        }
    }

    proptest! {
        #[test]
        fn encoding_round_trips(text in proptest::collection::vec(any::<u8>(), 0..64)) {
            let mut back = Vec::new();
            decode(encoded(&text).as_bytes(), Plus::Literal, &mut back).expect("encoded by us");
            prop_assert_eq!(&back, &text);
            let mut query = Vec::new();
            encode_query(&text, &mut query);
            let mut back = Vec::new();
            decode(&query, Plus::Space, &mut back).expect("encoded by us");
            prop_assert_eq!(&back, &text);
        }

        #[test]
        fn encoding_is_what_a_byte_by_byte_encoder_gives(text in any::<Vec<u8>>()) {
            let naive: String = text.iter().map(|&byte| match byte {
                b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' | b'/' =>
                    char::from(byte).to_string(),
                _ => format!("%{byte:02X}"),
            }).collect();
            prop_assert_eq!(encoded(&text), naive);
        }

        #[test]
        fn recoding_is_decoding_then_encoding(raw in "[ -~ü]{0,24}|(%[0-9a-fA-F]{2}|[a/+]){0,9}") {
            for plus in [Plus::Literal, Plus::Space] {
                let mut recoded = Vec::new();
                let found = recode(raw.as_bytes(), plus, Slash::Kept, &mut recoded);
                match decoded(&raw, plus) {
                    Ok(text) => prop_assert_eq!(encoded(&text).into_bytes(), recoded),
                    Err(bad) => prop_assert_eq!(found, Err(bad)),
                }
            }
        }

        #[test]
        fn escaping_illegal_bytes_preserves_the_decoded_text(raw in "[ -~ü%#\"{}<>]{0,24}") {
            let mut legal = Vec::new();
            escape_illegal(raw.as_bytes(), &mut legal);
            prop_assert!(legal.iter().all(|byte| (0x21..0x7f).contains(byte) && *byte != b'#'));
            prop_assert_eq!(
                decoded(std::str::from_utf8(&legal).expect("ASCII"), Plus::Literal).ok(),
                decoded(&raw, Plus::Literal).ok());
        }
    }
}
