//! Splits a script at its semicolons, and shows where in it an error lies. It knows only the quotes
//! and comments of the server's SQL dialect; the server parses each statement.

use std::ops::Range;

use unicode_width::UnicodeWidthStr;

use crate::output::escape;

/// Characters shown on each side of an error in a long line.
const CONTEXT_CHARACTERS_MAX: usize = 50;

/// A statement within its script, without the semicolon and the comments before it.
pub(super) struct Statement<'a> {
    script: &'a str,
    range: Range<usize>,
}

impl Statement<'_> {
    pub(super) fn text(&self) -> &str {
        self.script[self.range.clone()].trim_end()
    }

    /// The script's line with a caret under a position in this statement, which counts from 1.
    pub(super) fn point_at(&self, line: usize, column: usize) -> Option<String> {
        let mut lines = self.text().split_inclusive('\n');
        let skipped: usize = lines.by_ref().take(line.checked_sub(1)?).map(str::len).sum();
        let characters = lines.next()?.trim_end_matches('\n').chars();
        let indent: usize = characters.take(column.checked_sub(1)?).map(char::len_utf8).sum();
        let (before, after) = self.script.split_at(self.range.start + skipped + indent);
        let number = (before.matches('\n').count() + 1).to_string();
        let before = before.rsplit('\n').next().unwrap_or_default();
        let after = after.lines().next().unwrap_or_default();
        let hidden = before.chars().count().saturating_sub(CONTEXT_CHARACTERS_MAX);
        let left = (hidden > 0).then_some('…').into_iter().chain(before.chars().skip(hidden));
        let is_cut = after.chars().nth(CONTEXT_CHARACTERS_MAX).is_some();
        let right = after.chars().take(CONTEXT_CHARACTERS_MAX).chain(is_cut.then_some('…'));
        let shown = |text: String| escape(&text.replace('\t', " "));
        let (left, right) = (shown(left.collect()), shown(right.collect()));
        let (margin, indent) = (number.len(), left.width());
        Some(format!("  {number} | {left}{right}\n  {:margin$} | {:indent$}^", "", ""))
    }
}

/// The statements of a script. The last one needs no semicolon.
pub(super) fn statements(script: &str) -> Vec<Statement<'_>> {
    let (ended, open) = split(script);
    let ranges = ended.into_iter().chain(open.map(|start| start..script.len()));
    ranges.map(|range| Statement { script, range }).collect()
}

/// Whether every statement has its semicolon.
pub(super) fn is_complete(script: &str) -> bool {
    split(script).1.is_none()
}

/// The statements that a semicolon ends, and where an unfinished one starts.
fn split(script: &str) -> (Vec<Range<usize>>, Option<usize>) {
    let (mut ended, mut start, mut at) = (Vec::new(), None, 0);
    while let Some(first) = script[at..].chars().next() {
        let rest = &script[at..];
        let length = if first == ';' {
            ended.extend(start.take().map(|start| start..at));
            1
        } else if first.is_whitespace() {
            first.len_utf8()
        } else if rest.starts_with("--") {
            rest.find('\n').unwrap_or(rest.len())
        } else if let Some(length) = block_comment(rest) {
            length
        } else {
            start.get_or_insert(at);
            token(rest, first).unwrap_or(rest.len())
        };
        at += length;
    }
    (ended, start)
}

/// The length of a closed comment at the start of `text`. Comments nest.
fn block_comment(text: &str) -> Option<usize> {
    let (mut rest, mut depth) = (text.strip_prefix("/*")?.as_bytes(), 1_usize);
    while depth > 0 {
        (rest, depth) = match rest {
            [b'/', b'*', rest @ ..] => (rest, depth + 1),
            [b'*', b'/', rest @ ..] => (rest, depth - 1),
            [_, rest @ ..] => (rest, depth),
            [] => return None,
        };
    }
    Some(text.len() - rest.len())
}

/// The length of the token at the start of `text`, or `None` if it is never closed.
fn token(text: &str, first: char) -> Option<usize> {
    let is_in_word = |it: char| it.is_alphanumeric() || it == '_';
    let closed_by = |mark: &str| text[mark.len()..].find(mark).map(|at| at + 2 * mark.len());
    match first {
        // A doubled quote reads as two adjacent tokens, which end at the same place.
        '\'' | '"' | '`' => closed_by(&text[..1]),
        'e' | 'E' if text[1..].starts_with('\'') => escaped_string(text),
        '/' if text.starts_with("/*") => None,
        '$' => match text[1..].find(|it| !is_in_word(it)).map(|at| at + 1) {
            Some(end) if text[end..].starts_with('$') => closed_by(&text[..=end]),
            _ => Some(1),
        },
        _ if is_in_word(first) => text.find(|it| !is_in_word(it) && it != '$'),
        _ => Some(first.len_utf8()),
    }
}

/// The length of `E'...'`, in which a backslash escapes the next character.
fn escaped_string(text: &str) -> Option<usize> {
    let mut rest = &text.as_bytes()[2..];
    loop {
        rest = match rest {
            [b'\\', _, rest @ ..] | [b'\'', b'\'', rest @ ..] => rest,
            [b'\'', rest @ ..] => return Some(text.len() - rest.len()),
            [_, rest @ ..] => rest,
            [] => return None,
        };
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn texts(script: &str) -> Vec<String> {
        statements(script).iter().map(|it| it.text().to_owned()).collect()
    }

    #[test]
    fn comments_and_empty_statements_are_not_sent() {
        assert_eq!(texts("-- a;\n;; /* b; /* c; */ ; */ x ;\n y -- z;"), ["x", "y -- z;"]);
        assert!(is_complete("x; -- it's done") && is_complete(""));
        for open in ["x", "x; y", "'a;", "\"a;", "/* a;", "$t$ a; $$;", r"E'\';"] {
            assert!(!is_complete(open), "{open}");
        }
    }

    #[test]
    fn the_caret_is_under_the_position_in_the_script() {
        let script = "SELECT 1;\nSELECT 2; SELECT '日本',\tx\r\nFROM y;";
        let third = &statements(script)[2];
        let expected = "  2 | SELECT 2; SELECT '日本', x\n    |                          ^";
        assert_eq!(third.point_at(1, 14).unwrap(), expected);
        assert_eq!(third.point_at(2, 6).unwrap(), "  3 | FROM y;\n    |      ^");
        assert_eq!(third.point_at(3, 1), None);
    }

    fn token_with_semicolons() -> impl Strategy<Value = String> {
        (0..7, "[a;'\"`\\\\é$ -]{0,6}").prop_map(|(kind, text)| match kind {
            0 => format!("'{}'", text.replace('\'', "''")),
            1 => format!("\"{}\"", text.replace('"', "\"\"")),
            2 => format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "\\'")),
            3 => format!("$tag${text}$tag$"),
            4 => format!("/* {text} /* ; */ */ $1"),
            5 => format!("--{text}\ndate'\\'"),
            _ => "a$b$".to_owned(),
        })
    }

    proptest! {
        #[test]
        fn joined_statements_split_into_themselves(
            parts in prop::collection::vec(prop::collection::vec(token_with_semicolons(), 1..4), 1..4)
        ) {
            let parts: Vec<_> = parts.iter().map(|it| format!("x {}", it.join(" "))).collect();
            prop_assert_eq!(texts(&parts.join(" ;\n")), parts);
        }

        #[test]
        fn no_text_or_position_panics(script in "[eE;'\"\\\\é$/*\n\r -]{0,20}", line in 0..4_usize, column in 0..30_usize) {
            for statement in statements(&script) {
                prop_assert!(!statement.text().is_empty());
                statement.point_at(line, column);
            }
        }
    }
}
