//! The query of a ListObjects request, the queries that are sent to the origin for it, and continuation tokens.
//! A token holds only the last entry of its page, so any node can continue a listing.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use nilas_durable::decode_name;
use nilas_net::percent;
use nilas_net::query::{self, Pair};

use super::merge::{KEYS_MAX, Window};

/// Tells our tokens from the origin's.
const TOKEN_PREFIX: &str = "nilas-list-1.";

/// A request that can be merged.
#[derive(Debug, Default)]
pub(super) struct Query {
    pub window: Window,
    pub is_v2: bool,
    /// `marker` or `start-after`, which the response repeats.
    pub start: Option<String>,
    /// Our continuation token, which the response repeats.
    pub token: Option<String>,
    /// `max-keys` as requested, which may exceed what a page holds.
    pub max_keys: usize,
    pub wants_owner: bool,
    wants_encoding: bool,
}

impl Query {
    /// Returns `None` for a token of the origin's, and for unknown, repeated or invalid parameters.
    pub(crate) fn parse(query_raw: &str) -> Option<Query> {
        let is_v2 = query::find(query_raw, "list-type").is_some();
        let mut parsed = Query { is_v2, max_keys: KEYS_MAX, ..Query::default() };
        let mut seen = Vec::new();
        for pair in query::pairs(query_raw) {
            if seen.contains(&pair.name) {
                return None;
            }
            seen.push(pair.name);
            let value = value(pair)?;
            match (pair.name, value.as_str()) {
                ("list-type", "2") | ("x-id", _) | ("fetch-owner", "false") => {}
                ("fetch-owner", "true") => parsed.wants_owner = true,
                ("encoding-type", "url") => parsed.wants_encoding = true,
                ("prefix", _) => parsed.window.prefix = value,
                ("delimiter", _) => parsed.window.delimiter = value,
                ("max-keys", _) => parsed.max_keys = value.parse::<u16>().ok()?.into(),
                ("marker", _) if !is_v2 => parsed.start = Some(value),
                ("start-after", _) if is_v2 => parsed.start = Some(value),
                ("continuation-token", _) if is_v2 => parsed.token = Some(value),
                _ => return None,
            }
        }
        parsed.window.max_keys = parsed.max_keys.min(KEYS_MAX);
        parsed.window.after = match &parsed.token {
            Some(token) => last_name(token)?,
            None => parsed.start.clone().unwrap_or_default(),
        };
        // Such a marker excludes nothing, also where the origin's order is not that of bytes.
        if parsed.window.after < parsed.window.prefix {
            parsed.window.after.clear();
        }
        Some(parsed)
    }

    /// The query for one page of the origin, in the client's API version and encoding.
    pub(crate) fn for_origin(&self, window: &Window) -> String {
        let pairs = [
            ("list-type", if self.is_v2 { "2" } else { "" }),
            ("prefix", &window.prefix),
            ("delimiter", &window.delimiter),
            (if self.is_v2 { "start-after" } else { "marker" }, &window.origin_marker()),
            ("max-keys", &window.max_keys.to_string()),
            ("encoding-type", if self.wants_encoding { "url" } else { "" }),
            ("fetch-owner", if self.wants_owner { "true" } else { "" }),
        ];
        let mut text = Vec::new();
        for (name, value) in pairs.into_iter().filter(|(_, value)| !value.is_empty()) {
            if !text.is_empty() {
                text.push(b'&');
            }
            text.extend_from_slice(name.as_bytes());
            text.push(b'=');
            percent::encode_query(value.as_bytes(), &mut text);
        }
        String::from_utf8(text).expect("percent-encoding writes ASCII")
    }
}

/// The prefix of any listing: the whole bucket if the query is ambiguous.
pub(super) fn prefix(query_raw: &str) -> String {
    let mut prefixes = query::pairs(query_raw).filter(|pair| pair.is("prefix"));
    match (prefixes.next(), prefixes.next()) {
        (Some(pair), None) => value(pair).unwrap_or_default(),
        _ => String::new(),
    }
}

/// Whether the query continues a merged listing. The origin would not understand such a token.
pub(crate) fn has_own_token(query_raw: &str) -> bool {
    let token = query::find(query_raw, "continuation-token").and_then(value);
    token.is_some_and(|token| last_name(&token).is_some())
}

/// The token for the page after this key or common prefix.
pub(super) fn token(last_name: &str) -> String {
    format!("{TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(last_name))
}

fn last_name(token: &str) -> Option<String> {
    String::from_utf8(URL_SAFE_NO_PAD.decode(token.strip_prefix(TOKEN_PREFIX)?).ok()?).ok()
}

fn value(pair: Pair<'_>) -> Option<String> {
    decode_name(pair.value.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_overrides_start_after_and_is_translated_for_the_origin() {
        let raw = format!(
            "list-type=2&prefix=a+b%2F&start-after=x&max-keys=5000&continuation-token={}",
            token("a b/é+")
        );
        assert!(has_own_token(&raw));
        let query = Query::parse(&raw).unwrap();
        assert_eq!(
            query.for_origin(&query.window),
            "list-type=2&prefix=a%20b%2F&start-after=a%20b%2F%C3%A9%2A%F4%8F%BF%BF&max-keys=1000"
        );
    }

    #[test]
    fn unusual_queries_are_left_to_the_origin() {
        for raw in [
            "list-type=2&continuation-token=abc",
            "list-type=2&continuation-token=nilas-list-1.%25",
            "list-type=2&marker=a",
            "list-type=3",
            "max-keys=-1",
            "prefix=a&prefix=b",
            "prefix=%ff",
            "encoding-type=base64",
            "allow-unordered=true",
        ] {
            assert!(Query::parse(raw).is_none() && !has_own_token(raw), "{raw}");
        }
        assert_eq!(prefix("prefix=a%2F&max-keys=x"), "a/");
        assert_eq!(prefix("prefix=a&%70refix=b"), "");
    }
}
