//! Percent-encoding of path segments and query values: everything but RFC 3986's unreserved characters.
//! A space is `%20`, never `+`.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Encodes `text` as a path segment.
pub(super) fn segment(text: &str) -> String {
    // A server or proxy that normalises paths would resolve a segment of only dots.
    if !text.is_empty() && text.bytes().all(|byte| byte == b'.') {
        return "%2E".repeat(text.len());
    }
    encode(text)
}

/// Encodes `text` as a query or form value.
pub(super) fn encode(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Encodes a part of a path that the server supplied. Legal characters and existing escapes are
/// preserved.
pub(super) fn encode_illegal(text: &str) -> String {
    let mut kept = String::with_capacity(text.len());
    for (at, character) in text.char_indices() {
        let is_escape = character == '%' && is_hex_pair(&text.as_bytes()[at + 1..]);
        let is_legal =
            character.is_ascii_alphanumeric() || "-._~!$&'()*+,;=:@/".contains(character);
        if is_escape || is_legal {
            kept.push(character);
        } else {
            kept.push_str(&encode(character.encode_utf8(&mut [0; 4])));
        }
    }
    kept
}

/// Decodes `text`, or returns it unchanged if the result is not UTF-8.
pub(super) fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8().map_or_else(|_| text.to_owned(), String::from)
}

fn is_hex_pair(bytes: &[u8]) -> bool {
    bytes.len() >= 2 && bytes[..2].iter().all(u8::is_ascii_hexdigit)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_segment_can_be_any_text() {
        for (text, encoded) in [
            ("orders", "orders"),
            ("a b", "a%20b"),
            ("a/b", "a%2Fb"),
            ("50%", "50%25"),
            ("a%2Fb", "a%252Fb"),
            ("#1?", "%231%3F"),
            ("größe", "gr%C3%B6%C3%9Fe"),
            ("..", "%2E%2E"),
            ("a.b", "a.b"),
        ] {
            assert_eq!(segment(text), encoded);
        }
    }

    #[test]
    fn legal_characters_from_the_server_are_preserved() {
        for (text, kept) in [
            ("catalogs/1234", "catalogs/1234"),
            ("arn%3Aaws%3As3tables", "arn%3Aaws%3As3tables"),
            ("a b#c?d", "a%20b%23c%3Fd"),
            ("50%", "50%25"),
            ("ü", "%C3%BC"),
        ] {
            assert_eq!(encode_illegal(text), kept);
        }
    }

    proptest! {
        #[test]
        fn what_is_encoded_decodes_to_the_same(text: String) {
            prop_assert_eq!(decode(&encode(&text)), text.clone());
            prop_assert_eq!(decode(&segment(&text)), text);
        }

        #[test]
        fn no_text_panics(text: String) {
            let kept = encode_illegal(&text);
            prop_assert!(kept.is_ascii());
            decode(&text);
        }
    }
}
