//! Typed access to a TOML document, with the line and the key in every error.
//! Serde would lose the positions that checks against the catalog need later.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::RangeInclusive;

use toml::de::{DeTable, DeValue};

use super::FILE_NAME;

/// The no-break space and the curly quotes, which text gets when it is copied from a document.
const TYPESET: [char; 5] = ['\u{a0}', '‘', '’', '“', '”'];

pub(super) type Result<T> = std::result::Result<T, RecordError>;

/// What is wrong with a record, and where.
#[derive(Debug, thiserror::Error)]
#[error("{FILE_NAME}:{line}: {message}")]
pub(crate) struct RecordError {
    line: usize,
    message: String,
}

/// The line of each key and list item, by a path such as `grants.read.0`.
#[derive(Debug, Default)]
pub(crate) struct Lines(BTreeMap<String, usize>);

impl Lines {
    /// An error at the line of `path`.
    pub(crate) fn error(&self, path: &str, message: impl Display) -> RecordError {
        RecordError { line: self.0.get(path).copied().unwrap_or(1), message: message.to_string() }
    }
}

/// A parsed file.
pub(super) struct Document<'a> {
    root: DeValue<'a>,
    /// The offset of each line feed.
    line_ends: Vec<usize>,
}

impl<'a> Document<'a> {
    pub(super) fn parse(text: &'a str) -> Result<Document<'a>> {
        let line_ends: Vec<usize> = text.match_indices('\n').map(|(offset, _)| offset).collect();
        let table = DeTable::parse(text).map_err(|error| {
            let line = line_at(&line_ends, error.span().map_or(0, |span| span.start));
            let is_typeset = text.lines().nth(line - 1).is_some_and(|it| it.contains(TYPESET));
            let advice = if is_typeset { "; type the line's spaces and quotes again" } else { "" };
            RecordError {
                line,
                message: format!("this is not valid TOML: {}{advice}", error.message()),
            }
        })?;
        Ok(Document { root: DeValue::Table(table.into_inner()), line_ends })
    }

    pub(super) fn root(&self) -> Entry<'_> {
        Entry { key: "", line: 1, value: &self.root, line_ends: &self.line_ends }
    }

    pub(super) fn lines(&self) -> Lines {
        let mut lines = Lines::default();
        let mut pending = vec![(String::new(), self.root())];
        while let Some((prefix, entry)) = pending.pop() {
            let members = entry.members().unwrap_or_default().into_iter();
            let members = members.map(|member| (format!("{prefix}{}", member.key), member));
            let items = entry.items().unwrap_or_default().into_iter().enumerate();
            let items = items.map(|(index, item)| (format!("{prefix}{index}"), item));
            for (path, child) in members.chain(items) {
                pending.push((format!("{path}."), child));
                lines.0.insert(path, child.line);
            }
        }
        lines
    }
}

fn line_at(line_ends: &[usize], offset: usize) -> usize {
    line_ends.partition_point(|end| *end < offset) + 1
}

/// A value with its key. The items of a list have the list's key.
#[derive(Clone, Copy)]
pub(super) struct Entry<'a> {
    pub(super) key: &'a str,
    pub(super) value: &'a DeValue<'a>,
    line: usize,
    line_ends: &'a [usize],
}

impl<'a> Entry<'a> {
    pub(super) fn error(self, message: impl Display) -> RecordError {
        RecordError { line: self.line, message: message.to_string() }
    }

    /// `what` completes "KEY must be".
    pub(super) fn expected(self, what: impl Display) -> RecordError {
        self.error(format!("{} must be {what}", self.key))
    }

    /// The entries of a table, in the order of their lines.
    pub(super) fn members(self) -> Result<Vec<Entry<'a>>> {
        let table = self.value.as_table().ok_or_else(|| self.expected("a table of keys"))?;
        let members = table.iter().map(|(key, value)| Entry {
            key: key.get_ref(),
            value: value.get_ref(),
            line: line_at(self.line_ends, key.span().start),
            ..self
        });
        let mut members: Vec<Entry<'a>> = members.collect();
        members.sort_by_key(|member| member.line);
        Ok(members)
    }

    pub(super) fn items(self) -> Result<Vec<Entry<'a>>> {
        let list = self.value.as_array();
        let list = list.ok_or_else(|| self.expected("a list, as in [\"a\", \"b\"]"))?;
        let items = list.iter().map(|item| Entry {
            value: item.get_ref(),
            line: line_at(self.line_ends, item.span().start),
            ..self
        });
        Ok(items.collect())
    }

    pub(super) fn get(self, key: &str) -> Option<Entry<'a>> {
        self.members().ok()?.into_iter().find(|member| member.key == key)
    }

    pub(super) fn require(self, key: &str, example: &str) -> Result<Entry<'a>> {
        let missing = || self.error(format!("{key} is missing; add it, as in {key} = {example:?}"));
        self.get(key).ok_or_else(missing)
    }

    pub(super) fn optional<T>(
        self,
        key: &str,
        read: impl FnOnce(Entry<'a>) -> Result<T>,
    ) -> Result<Option<T>> {
        self.get(key).map(read).transpose()
    }

    /// The items of the list under `key`, which may be absent.
    pub(super) fn list<T>(self, key: &str, read: fn(Entry<'a>) -> Result<T>) -> Result<Vec<T>> {
        self.optional(key, Entry::items)?.unwrap_or_default().into_iter().map(read).collect()
    }

    pub(super) fn text(self) -> Result<String> {
        match self.value.as_str() {
            // Neither Postgres nor a process's environment can hold one.
            Some(text) if text.contains('\0') => Err(self.expected("text without a zero byte")),
            Some(text) => Ok(text.to_owned()),
            None => Err(self.expected("text in quotes")),
        }
    }

    pub(super) fn boolean(self) -> Result<bool> {
        self.value.as_bool().ok_or_else(|| self.expected("true or false, without quotes"))
    }

    /// An integer or a float.
    pub(super) fn number(self) -> Option<f64> {
        match self.value {
            DeValue::Integer(integer) => {
                i32::from_str_radix(integer.as_str(), integer.radix()).ok().map(f64::from)
            }
            DeValue::Float(float) => float.as_str().parse().ok(),
            _ => None,
        }
    }

    pub(super) fn count(self, range: RangeInclusive<u32>) -> Result<u32> {
        let (least, most) = (f64::from(*range.start()), f64::from(*range.end()));
        match self.number() {
            Some(number) if number.fract() == 0.0 && (least..=most).contains(&number) => {
                Ok(number as u32)
            }
            _ => Err(self.expected(format!("a whole number from {least} to {most}"))),
        }
    }

    pub(super) fn choice<T: Copy>(self, choices: &[(&str, T)]) -> Result<T> {
        let found = choices.iter().find(|(word, _)| self.value.as_str() == Some(word));
        found.map(|(_, choice)| *choice).ok_or_else(|| {
            let words: Vec<String> = choices.iter().map(|(word, _)| format!("{word:?}")).collect();
            self.expected(words.join(" or "))
        })
    }
}
