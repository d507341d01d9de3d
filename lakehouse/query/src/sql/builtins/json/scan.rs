//! Checks a JSON document and finds the value at a path, in one pass and without allocating.
//! It gives up on malformed text, deep nesting, escapes in a key on the path, and indexes from the end. `serde_json`
//! then reads the document, so it alone decides what is an error and how to word it.

use super::path::Step;

/// Bounds the recursion.
const DEPTH_MAX: usize = 64;
/// A one in each byte of a word.
const ONES: u64 = u64::MAX / 255;

/// The scanner has given up.
#[derive(Debug, PartialEq)]
pub(crate) struct Undecided;

/// The text of the value at `path`. Of members with the same key, the first counts.
pub(crate) fn find<'a>(document: &'a str, path: &[Step]) -> Result<Option<&'a str>, Undecided> {
    let mut scanner = Scanner { text: document, found: None };
    match scanner.value(scanner.skip_spaces(0), Some(path), 0) {
        Some(end) if scanner.skip_spaces(end) == document.len() => Ok(scanner.found),
        _ => Err(Undecided),
    }
}

/// Its methods take the position at which something starts, and return the position after it.
struct Scanner<'a> {
    text: &'a str,
    found: Option<&'a str>,
}

impl Scanner<'_> {
    /// Zero after the end, which is valid nowhere.
    #[inline]
    fn byte(&self, at: usize) -> u8 {
        self.text.as_bytes().get(at).copied().unwrap_or(0)
    }

    #[inline]
    fn skip_spaces(&self, mut at: usize) -> usize {
        while matches!(self.byte(at), b' ' | b'\n' | b'\r' | b'\t') {
            at += 1;
        }
        at
    }

    #[inline]
    fn token(&self, at: usize, token: &[u8]) -> Option<usize> {
        self.text.as_bytes().get(at..)?.starts_with(token).then_some(at + token.len())
    }

    /// `path` has the remaining steps, if this value lies on the way.
    #[inline]
    fn value(&mut self, at: usize, path: Option<&[Step]>, depth: usize) -> Option<usize> {
        let end = match self.byte(at) {
            b'"' => self.string(at)?.0,
            b'{' if depth < DEPTH_MAX => self.object(at, path.unwrap_or_default(), depth + 1)?,
            b'[' if depth < DEPTH_MAX => self.array(at, path.unwrap_or_default(), depth + 1)?,
            b't' => self.token(at, b"true")?,
            b'f' => self.token(at, b"false")?,
            b'n' => self.token(at, b"null")?,
            _ => self.number(at)?,
        };
        if let Some([]) = path {
            self.found = Some(&self.text[at..end]);
        }
        Some(end)
    }

    fn object(&mut self, mut at: usize, path: &[Step], depth: usize) -> Option<usize> {
        let mut wanted = match path.first() {
            Some(Step::Key(key) | Step::Either(key)) => Some(key.as_bytes()),
            _ => None,
        };
        at = self.skip_spaces(at + 1);
        if self.byte(at) == b'}' {
            return Some(at + 1);
        }
        loop {
            let (end, has_escapes) = self.string(at)?;
            if has_escapes && !path.is_empty() {
                return None;
            }
            let key = &self.text.as_bytes()[at + 1..end - 1];
            let rest = wanted.take_if(|wanted| *wanted == key).map(|_| &path[1..]);
            at = self.skip_spaces(self.token(self.skip_spaces(end), b":")?);
            at = self.value(at, rest, depth)?;
            at = self.skip_spaces(at);
            if self.byte(at) != b',' {
                return self.token(at, b"}");
            }
            at = self.skip_spaces(at + 1);
        }
    }

    fn array(&mut self, mut at: usize, path: &[Step], depth: usize) -> Option<usize> {
        let wanted = match path.first() {
            Some(Step::Index(index)) => Some(u64::try_from(*index).ok()?),
            Some(Step::Either(part)) => part.parse::<u64>().ok(),
            _ => None,
        };
        at = self.skip_spaces(at + 1);
        if self.byte(at) == b']' {
            return Some(at + 1);
        }
        let mut index = 0;
        loop {
            at = self.value(at, (wanted == Some(index)).then(|| &path[1..]), depth)?;
            at = self.skip_spaces(at);
            if self.byte(at) != b',' {
                return self.token(at, b"]");
            }
            at = self.skip_spaces(at + 1);
            index += 1;
        }
    }

    /// Also returns whether the string has escapes.
    #[inline]
    fn string(&self, at: usize) -> Option<(usize, bool)> {
        let (mut at, mut has_escapes) = (self.token(at, b"\"")?, false);
        loop {
            at = self.skip_plain_words(at);
            match self.byte(at) {
                b'"' => return Some((at + 1, has_escapes)),
                b'\\' => (at, has_escapes) = (self.escape(at)?, true),
                0..b' ' => return None,
                _ => at += 1,
            }
        }
    }

    /// Looks at eight bytes at a time for a quote, a backslash or a control character.
    #[inline]
    fn skip_plain_words(&self, mut at: usize) -> usize {
        while let Some(word) = self.text.as_bytes().get(at..).and_then(<[u8]>::first_chunk::<8>) {
            let word = u64::from_le_bytes(*word);
            // The first byte that is below the limit is the first to gain a high bit by the subtraction.
            let below = |word: u64, limit: u8| word.wrapping_sub(ONES * u64::from(limit)) & !word;
            let equal = |byte: u8| below(word ^ (ONES * u64::from(byte)), 1);
            let special = (equal(b'"') | equal(b'\\') | below(word, b' ')) & (ONES << 7);
            if special != 0 {
                return at + special.trailing_zeros() as usize / 8;
            }
            at += 8;
        }
        at
    }

    fn escape(&self, at: usize) -> Option<usize> {
        match self.byte(at + 1) {
            b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't' => Some(at + 2),
            b'u' if (at + 2..at + 6).all(|at| self.byte(at).is_ascii_hexdigit()) => Some(at + 6),
            _ => None,
        }
    }

    #[inline]
    fn number(&self, mut at: usize) -> Option<usize> {
        at += usize::from(self.byte(at) == b'-');
        at = if self.byte(at) == b'0' { at + 1 } else { self.digits(at)? };
        if self.byte(at) == b'.' {
            at = self.digits(at + 1)?;
        }
        if matches!(self.byte(at), b'e' | b'E') {
            at = self.digits(at + 1 + usize::from(matches!(self.byte(at + 1), b'+' | b'-')))?;
        }
        Some(at)
    }

    #[inline]
    fn digits(&self, start: usize) -> Option<usize> {
        let mut at = start;
        while self.byte(at).is_ascii_digit() {
            at += 1;
        }
        (at > start).then_some(at)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::path::Path;
    use super::*;

    fn document() -> impl Strategy<Value = String> {
        let scalar = r#"true|null|-?(0|12)(\.50)?(e-3)?|"([aé ]|\\n|\\"|\\ud83d){0,12}""#;
        scalar.prop_recursive(3, 16, 3, |inner| {
            let member = ("[ab0]", inner.clone()).prop_map(|(key, it)| format!("\"{key}\" :{it}"));
            prop_oneof![
                vec(inner, 0..3).prop_map(|all| format!("[ {}]", all.join(", "))),
                vec(member, 0..4).prop_map(|all| format!("{{{}\n}}", all.join(","))),
            ]
        })
    }

    proptest! {
        #[test]
        fn the_scanner_agrees_with_the_parser(
            text in document(),
            path in r"\$(\.[ab]|\[[01]\]){0,2}|(/[a0]){1,2}",
            damage in r#"[\]\[{}",:\\0.e\t-]?"#,
        ) {
            let path = Path::parse(&path).unwrap();
            prop_assert_eq!(find(&text, &path.0), Ok(path.find_by_parsing(&text).unwrap()));
            for (at, character) in text.char_indices() {
                let mut text = text.clone();
                text.replace_range(at..at + character.len_utf8(), &damage);
                if let Ok(found) = find(&text, &path.0) {
                    prop_assert_eq!(Some(found), path.find_by_parsing(&text).ok());
                }
            }
        }
    }

    #[test]
    fn deep_nesting_is_left_to_the_parser() {
        assert_eq!(find(&"[".repeat(1_000_000), &[]), Err(Undecided));
    }
}
