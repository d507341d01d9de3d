//! Glob patterns for bucket names and `bucket/key` paths. `*` matches any sequence of characters
//! except `/`, `**` matches any sequence, and `?` matches one character except `/`. Other
//! characters match themselves.
//!
//! Matching tracks the set of pattern positions that the name so far can reach, so it never
//! backtracks.

use std::fmt;
use std::ops::Range;

/// Patterns with up to this many positions are matched without allocating.
const INLINE_POSITIONS_MAX: usize = 256;

#[derive(Clone, PartialEq, Eq)]
pub struct Glob {
    text: String,
    /// From the first wildcard to the last. The literal text around it is compared directly, which
    /// is far cheaper.
    middle: Range<usize>,
    /// The tokens of `middle`.
    tokens: Vec<Token>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token {
    Literal(char),
    One,
    Run { crosses_slashes: bool },
}

impl Glob {
    /// Compiles a pattern. Every string is a valid pattern.
    pub fn new(text: &str) -> Glob {
        let start = text.find(['*', '?']).unwrap_or(text.len());
        let end = text.rfind(['*', '?']).map_or(start, |at| at + 1);
        let mut tokens = Vec::new();
        let mut characters = text[start..end].chars().peekable();
        while let Some(character) = characters.next() {
            tokens.push(match character {
                '*' => Token::Run { crosses_slashes: characters.next_if_eq(&'*').is_some() },
                '?' => Token::One,
                literal => Token::Literal(literal),
            });
        }
        Glob { text: text.to_owned(), middle: start..end, tokens }
    }

    /// The only matching name, if the pattern has no wildcard.
    pub fn literal(&self) -> Option<String> {
        self.is_literal().then(|| self.text.clone())
    }

    /// Whether all of `name` matches. Time is at most proportional to the product of the two
    /// lengths. A pattern as long as a bucket name allocates nothing.
    pub fn matches(&self, name: &str) -> bool {
        if self.middle.len() == self.text.len() {
            return self.matches_middle(name);
        }
        let (prefix, suffix) = (&self.text[..self.middle.start], &self.text[self.middle.end..]);
        let middle = name.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(suffix));
        middle.is_some_and(|middle| self.matches_middle(middle))
    }

    fn matches_middle(&self, name: &str) -> bool {
        if let [Token::Run { crosses_slashes }] = self.tokens[..] {
            return crosses_slashes || !name.bytes().any(|byte| byte == b'/');
        }
        if self.is_literal() {
            return name.is_empty();
        }
        match [false; INLINE_POSITIONS_MAX].get_mut(..=self.tokens.len()) {
            Some(reached) => self.walk(name, reached),
            None => self.walk(name, &mut vec![false; self.tokens.len() + 1]),
        }
    }

    fn is_literal(&self) -> bool {
        self.tokens.is_empty()
    }

    /// `reached` has a flag for each pattern position that the name so far can reach.
    fn walk(&self, name: &str, reached: &mut [bool]) -> bool {
        reached[0] = true;
        self.skip_runs(reached);
        for character in name.chars() {
            self.step(reached, character);
            self.skip_runs(reached);
        }
        reached[self.tokens.len()]
    }

    /// Iterates backwards, so that no position is written before it is read.
    fn step(&self, reached: &mut [bool], character: char) {
        reached[self.tokens.len()] = false;
        for (position, token) in self.tokens.iter().enumerate().rev() {
            let was_reached = std::mem::take(&mut reached[position]);
            let (next, fits) = match *token {
                Token::Literal(literal) => (position + 1, literal == character),
                Token::One => (position + 1, character != '/'),
                Token::Run { crosses_slashes } => (position, crosses_slashes || character != '/'),
            };
            reached[next] |= was_reached && fits;
        }
    }

    /// `*` and `**` may match the empty string.
    fn skip_runs(&self, reached: &mut [bool]) {
        for (position, token) in self.tokens.iter().enumerate() {
            if reached[position] && matches!(token, Token::Run { .. }) {
                reached[position + 1] = true;
            }
        }
    }
}

impl fmt::Debug for Glob {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.text, formatter)
    }
}

impl fmt::Display for Glob {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_whole_names() {
        let cases = [
            ("*", "lake", true),
            ("*", "lake/a", false),
            ("**", "lake/a/b", true),
            ("lake", "lakes", false),
            ("lake-*", "lake-1", true),
            ("lake-?", "lake-", false),
            ("lake/**/data/*.parquet", "lake/db/t/data/1.parquet", true),
            ("lake/**/data/*.parquet", "lake/db/t/data/p=1/1.parquet", false),
            ("**.parquet", "lake/a.parquet", true),
            ("ab*ba", "aba", false),
            ("", "", true),
            ("", "a", false),
            ("é?", "éü", true),
        ];
        for (pattern, name, fits) in cases {
            assert_eq!(Glob::new(pattern).matches(name), fits, "{pattern:?} on {name:?}");
        }
    }

    fn matches_by_backtracking(pattern: &[char], name: &[char]) -> bool {
        let folder = name.iter().take_while(|it| **it != '/').count();
        let (rest, mut lengths) = match pattern {
            [] => return name.is_empty(),
            ['*', '*', rest @ ..] => (rest, 0..=name.len()),
            ['*', rest @ ..] => (rest, 0..=folder),
            ['?', rest @ ..] if folder > 0 => (rest, 1..=1),
            [literal, rest @ ..] if name.first() == Some(literal) => (rest, 1..=1),
            _ => return false,
        };
        lengths.any(|length| matches_by_backtracking(rest, &name[length..]))
    }

    proptest::proptest! {
        #[test]
        fn matching_agrees_with_backtracking(
            pattern in "[aé/*?]{0,6}",
            names in proptest::collection::vec("[aé/]{0,6}", 40),
        ) {
            let characters = |text: &str| text.chars().collect::<Vec<_>>();
            for name in names {
                let expected = matches_by_backtracking(&characters(&pattern), &characters(&name));
                proptest::prop_assert_eq!(Glob::new(&pattern).matches(&name), expected);
            }
        }
    }

    #[test]
    fn many_runs_stay_cheap() {
        assert!(!Glob::new(&"*a".repeat(60)).matches(&"a".repeat(59)));
    }
}
