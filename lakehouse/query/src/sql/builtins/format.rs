//! `format(pattern, value, ...)`, with PostgreSQL's `%s`, `%I` and `%L`, or with DuckDB's `{}`.
//! A pattern is DuckDB's if it has such braces and none of PostgreSQL's specifiers.

use std::borrow::Cow;
use std::sync::{Arc, LazyLock};

use datafusion::arrow::array::{Array, ArrayRef, AsArray, StringViewBuilder};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{exec_datafusion_err, exec_err};
use datafusion::error::Result;
use regex::Regex;

use super::kernel::{Kernel, LastParsed};
use crate::memory;

/// All arguments are text.
pub(crate) const FORMAT: Kernel =
    Kernel { name: "format", returns: |_| DataType::Utf8View, compute };

/// The keywords that `%I` quotes, which PostgreSQL's manual lists as reserved.
const RESERVED: &str = "all analyse analyze and any array as asc asymmetric authorization binary both \
    case cast check collate collation column concurrently constraint create cross current_catalog \
    current_date current_role current_schema current_time current_timestamp current_user default \
    deferrable desc distinct do else end except false fetch for foreign freeze from full grant group \
    having ilike in initially inner intersect into is isnull join lateral leading left like limit \
    localtime localtimestamp natural not notnull null offset on only or order outer overlaps placing \
    primary references returning right select session_user similar some symmetric table tablesample \
    then to trailing true union unique user using variadic verbose when where window with";

/// Each matches a doubled mark, a specifier, or else the mark alone.
static STYLES: LazyLock<[Regex; 2]> = LazyLock::new(|| {
    [
        r"%%|%(?:(?<index>[1-9][0-9]{0,3})\$)?(?<left>-)?(?<width>[0-9]{1,4})?(?<kind>[sIL])|%",
        r"\{\{|\}\}|\{(?<index>[0-9]{1,4})?(?<kind>[}:])|[{}]",
    ]
    .map(|style| Regex::new(style).expect("the expression is valid"))
});

enum Piece {
    Text(String),
    /// `kind` is the last character of the specifier.
    Value {
        index: usize,
        kind: char,
        width: usize,
        is_left_aligned: bool,
    },
}

fn parse(pattern: &str, value_count: usize) -> Result<Vec<Piece>> {
    let [percent, braces] = &*STYLES;
    let uses = |style: &Regex| style.captures_iter(pattern).any(|it| it.name("kind").is_some());
    let has_braces = value_count > 0 && !uses(percent) && uses(braces);
    let (style, first_index) = if has_braces { (braces, 0) } else { (percent, 1) };
    let (mut pieces, mut end, mut next) = (Vec::new(), 0, 0);
    for found in style.captures_iter(pattern) {
        let Some(whole) = found.get(0) else { continue };
        pieces.push(Piece::Text(pattern[end..whole.start()].to_owned()));
        end = whole.end();
        let number = |name: &str| found.name(name).and_then(|it| it.as_str().parse::<usize>().ok());
        pieces.push(match found.name("kind").and_then(|kind| kind.as_str().chars().next()) {
            None if whole.len() == 2 => Piece::Text(whole.as_str()[1..].to_owned()),
            None | Some(':') => {
                let rest = &pattern[whole.start()..];
                return exec_err!(
                    "format does not support '{rest}'; use %s, %I, %L and %%, and to_char for numbers"
                );
            }
            Some(kind) => {
                let index = number("index").map_or(next, |index| index - first_index);
                if index >= value_count {
                    return exec_err!("format has too few arguments for '{pattern}'");
                }
                next = index + 1;
                let (width, is_left_aligned) = (number("width").unwrap_or(0), found.name("left").is_some());
                Piece::Value { index, kind, width, is_left_aligned }
            }
        });
    }
    pieces.push(Piece::Text(pattern[end..].to_owned()));
    Ok(pieces)
}

fn compute(args: &[ArrayRef]) -> Result<ArrayRef> {
    let columns: Vec<_> = args[1..].iter().map(|values| values.as_string_view()).collect();
    let (mut texts, mut last_pattern) = (StringViewBuilder::new(), LastParsed::new());
    for (row, pattern) in args[0].as_string_view().iter().enumerate() {
        let Some(pattern) = pattern else {
            texts.append_null();
            continue;
        };
        let pieces: &Vec<Piece> = last_pattern.get(pattern, |it| parse(it, columns.len()))?;
        let values: Vec<_> =
            columns.iter().map(|it| it.is_valid(row).then(|| it.value(row))).collect();
        texts.append_option(write(pieces, &values)?);
    }
    Ok(Arc::new(texts.finish()))
}

fn write(pieces: &[Piece], values: &[Option<&str>]) -> Result<Option<String>> {
    let mut text = String::new();
    for piece in pieces {
        match piece {
            Piece::Text(literal) => text.push_str(literal),
            Piece::Value { index, kind, width, is_left_aligned } => {
                // A pattern can repeat a long value any number of times.
                memory::check()?;
                let value: Cow<str> = match (*kind, values[*index]) {
                    ('}', None) => return Ok(None),
                    ('I', name) => identifier(name)?.into(),
                    ('L', None) => "NULL".into(),
                    ('L', Some(value)) => quoted(value).into(),
                    (_, value) => value.unwrap_or_default().into(),
                };
                let padding = " ".repeat(width.saturating_sub(value.chars().count()));
                let (value, padding): (&str, &str) = (&value, &padding);
                text.extend(if *is_left_aligned { [value, padding] } else { [padding, value] });
            }
        }
    }
    Ok(Some(text))
}

fn identifier(name: Option<&str>) -> Result<String> {
    let name = name.ok_or_else(|| exec_datafusion_err!("format cannot write null as a name"))?;
    let is_plain = name.starts_with(|it: char| !it.is_ascii_digit())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
        && !RESERVED.split(' ').any(|keyword| keyword == name);
    Ok(if is_plain { name.to_owned() } else { format!("\"{}\"", name.replace('"', "\"\"")) })
}

fn quoted(value: &str) -> String {
    let prefix = if value.contains('\\') { "E" } else { "" };
    format!("{prefix}'{}'", value.replace('\'', "''").replace('\\', "\\\\"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn escaped_text_is_copied(text in "[%sé{}1$]{0,10}") {
            let pieces = parse(&format!("%s{}", text.replace('%', "%%")), 1).unwrap();
            prop_assert_eq!(write(&pieces, &[None]).unwrap(), Some(text));
        }

        #[test]
        fn no_pattern_panics(pattern in "[%sILé{}012$:-]{0,10}") {
            let _ = parse(&pattern, 2).map(|pieces| write(&pieces, &[Some("é"), None]));
        }
    }
}
