//! Patterns over bucket names and `bucket/key` paths: `*` stands for any run of characters but
//! `/`, `**` for any run at all, `?` for one character but `/`. Everything else is itself.

use std::fmt;

/// Places of a pattern that are followed on the stack.
const INLINE_PLACES_MAX: usize = 256;

/// A pattern.
#[derive(Clone, PartialEq, Eq)]
pub struct Glob {
    text: String,
    tokens: Vec<Token>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token {
    Literal(char),
    One,
    Run { crosses_slashes: bool },
}

impl Glob {
    /// The pattern that `text` writes. Every text is a pattern.
    pub fn new(text: &str) -> Glob {
        let mut tokens = Vec::new();
        let mut characters = text.chars().peekable();
        while let Some(character) = characters.next() {
            tokens.push(match character {
                '*' => Token::Run { crosses_slashes: characters.next_if_eq(&'*').is_some() },
                '?' => Token::One,
                literal => Token::Literal(literal),
            });
        }
        Glob { text: text.to_owned(), tokens }
    }

    /// The one name that fits, where the pattern has no `*` and no `?`.
    pub fn literal(&self) -> Option<String> {
        self.is_literal().then(|| self.text.clone())
    }

    /// Whether the whole of `name` fits. Time is at most the product of both lengths, and a pattern as long as a
    /// bucket's name allocates nothing.
    pub fn matches(&self, name: &str) -> bool {
        if let [Token::Run { crosses_slashes }] = self.tokens[..] {
            return crosses_slashes || !name.bytes().any(|byte| byte == b'/');
        }
        if self.is_literal() {
            return self.text == name;
        }
        match [false; INLINE_PLACES_MAX].get_mut(..=self.tokens.len()) {
            Some(reached) => self.walk(name, reached),
            None => self.walk(name, &mut vec![false; self.tokens.len() + 1]),
        }
    }

    fn is_literal(&self) -> bool {
        self.tokens.iter().all(|token| matches!(token, Token::Literal(_)))
    }

    /// `reached` has a flag for each place in the pattern that the name so far can have reached.
    fn walk(&self, name: &str, reached: &mut [bool]) -> bool {
        reached[0] = true;
        self.skip_runs(reached);
        for character in name.chars() {
            self.step(reached, character);
            self.skip_runs(reached);
        }
        reached[self.tokens.len()]
    }

    /// From the end, so that no place is written before it was read.
    fn step(&self, reached: &mut [bool], character: char) {
        reached[self.tokens.len()] = false;
        for (place, token) in self.tokens.iter().enumerate().rev() {
            let was_reached = std::mem::take(&mut reached[place]);
            let (next, fits) = match *token {
                Token::Literal(literal) => (place + 1, literal == character),
                Token::One => (place + 1, character != '/'),
                Token::Run { crosses_slashes } => (place, crosses_slashes || character != '/'),
            };
            reached[next] |= was_reached && fits;
        }
    }

    /// A run may stand for nothing.
    fn skip_runs(&self, reached: &mut [bool]) {
        for (place, token) in self.tokens.iter().enumerate() {
            if reached[place] && matches!(token, Token::Run { .. }) {
                reached[place + 1] = true;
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
    fn patterns_fit_whole_names() {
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
            ("", "", true),
            ("", "a", false),
            ("é?", "éü", true),
        ];
        for (pattern, name, fits) in cases {
            assert_eq!(Glob::new(pattern).matches(name), fits, "{pattern:?} on {name:?}");
        }
    }

    #[test]
    fn many_runs_stay_cheap() {
        assert!(!Glob::new(&"*a".repeat(60)).matches(&"a".repeat(59)));
    }
}
