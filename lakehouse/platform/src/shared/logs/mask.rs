//! Removes secrets from a line of a log.

use std::ops::Range;

use crate::shared::credentials::TOKEN_PREFIX;

/// Shorter lines of a secret with several, such as the braces of a JSON file, are not masked.
const SECRET_LINE_BYTES_MIN: usize = 4;
const MASK: &str = "***";
/// Every token is longer, since its ID and its authentication tag alone take this much in Base64.
const TOKEN_BYTES_MIN: usize = 64;

pub(crate) struct Mask {
    /// The spellings of the secrets. None has a line break.
    patterns: Vec<String>,
}

impl Mask {
    pub(crate) fn new(secrets: &[String]) -> Mask {
        let mut patterns: Vec<_> = secrets.iter().flat_map(|secret| spellings(secret)).collect();
        patterns.dedup();
        Mask { patterns }
    }

    /// The length of the longest spelling of a secret.
    pub(crate) fn pattern_bytes_max(&self) -> usize {
        self.patterns.iter().map(String::len).max().unwrap_or_default()
    }

    /// The start of `text`, in which one mask replaces each stretch of secrets, even if they overlap.
    pub(crate) fn apply(&self, text: &str, bytes_max: usize) -> String {
        let cut = text.floor_char_boundary(bytes_max);
        let matches = self.patterns.iter().flat_map(|pattern| text.match_indices(pattern));
        let mut spans: Vec<_> = matches.map(|(start, found)| start..start + found.len()).collect();
        spans.extend(tokens(text, cut));
        spans.sort_by_key(|span| span.start);
        let (mut result, mut position) = (String::new(), 0);
        for span in spans.into_iter().take_while(|span| span.start < cut) {
            if span.start >= position {
                result += &text[position..span.start];
                result += MASK;
            }
            position = position.max(span.end);
        }
        result += &text[position.min(cut)..cut];
        if cut < text.len() {
            result += " [truncated]";
        }
        // Postgres cannot store a zero byte in text.
        result.replace('\0', "\u{fffd}")
    }
}

/// The scoped credentials that start before `cut`. Replicas renew theirs, so they are recognised by their form.
fn tokens(text: &str, cut: usize) -> Vec<Range<usize>> {
    let is_token_byte = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.".contains(byte);
    let mut spans = Vec::new();
    let mut end = 0;
    while end < cut
        && let Some(offset) = text[end..].find(TOKEN_PREFIX)
    {
        let start = end + offset;
        end = start + text[start..].bytes().take_while(is_token_byte).count();
        if end - start >= TOKEN_BYTES_MIN {
            spans.push(start..end);
        }
    }
    spans
}

/// Each line of a secret as it is, in a JSON string, and in a URL.
fn spellings(secret: &str) -> Vec<String> {
    let bytes_min = if secret.trim().contains('\n') { SECRET_LINE_BYTES_MIN } else { 1 };
    let in_url = |byte: u8| match byte {
        b'-' | b'.' | b'_' | b'~' | b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' => {
            char::from(byte).to_string()
        }
        _ => format!("%{byte:02X}"),
    };
    let mut spellings = Vec::new();
    for line in secret.lines().map(str::trim).filter(|line| line.len() >= bytes_min) {
        let quoted = serde_json::Value::from(line).to_string();
        let in_json = quoted[1..quoted.len() - 1].to_owned();
        spellings.extend([line.to_owned(), in_json, line.bytes().map(in_url).collect()]);
    }
    spellings
}
