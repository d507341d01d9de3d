//! The TOML file: sections of keys. What is wrong in it is told with its line; the text of a line
//! is never repeated, as a secret may stand in it.

use std::path::Path;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::error::ConfigError;
use super::key::{ITEMS_MAX, KeyIndex, is_listed, keys, sections};
use super::setting::{SettingId, Settings, Source};
use super::suggest::{nearest, nearest_setting};

/// Bytes of a configuration file.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// A name or a value, and the byte at which it starts.
type Entry<'t, 's> = (&'t str, usize, &'t Spanned<DeValue<'s>>);

/// Reads the file at `path`.
pub(super) fn read(path: &Path, errors: &mut Vec<ConfigError>) -> Settings {
    match nilas_base::read_text(path, FILE_BYTES_MAX) {
        Ok(text) => parse(path, &text, errors),
        Err(error) => {
            errors
                .push(ConfigError::Unreadable { path: path.to_owned(), cause: error.to_string() });
            Settings::default()
        }
    }
}

/// Reads `text` as the content of the file at `path`.
pub(super) fn parse(path: &Path, text: &str, errors: &mut Vec<ConfigError>) -> Settings {
    let text = &with_lower_case_booleans(text);
    let mut reader = Reader { path, text, errors, settings: Settings::default() };
    match DeTable::parse(text) {
        Ok(table) => reader.sections(table.get_ref()),
        Err(error) => reader.syntax(&error),
    }
    reader.settings
}

/// TOML refuses `True` and `FALSE`. Only words that the parser stumbles over are changed, so strings stay as they are.
fn with_lower_case_booleans(text: &str) -> String {
    let mut repaired = text.to_owned();
    for span in DeTable::parse_recoverable(text).1.iter().filter_map(toml::de::Error::span) {
        if let Some(word) = repaired.get_mut(span)
            && ["true", "false"].iter().any(|boolean| word.eq_ignore_ascii_case(boolean))
        {
            word.make_ascii_lowercase();
        }
    }
    repaired
}

struct Reader<'a> {
    path: &'a Path,
    text: &'a str,
    errors: &'a mut Vec<ConfigError>,
    settings: Settings,
}

impl Reader<'_> {
    fn sections(&mut self, table: &DeTable<'_>) {
        for (name, start, value) in entries(table) {
            if !sections().contains(&name) {
                self.unknown_section(name, start);
                continue;
            }
            match value.get_ref() {
                DeValue::Array(items) if is_listed(name) => {
                    self.items(name, start, items.iter());
                }
                DeValue::Table(keys) if !is_listed(name) => self.keys(name, 0, keys),
                _ => self.wrong_section(name, start),
            }
        }
    }

    fn items<'t, 's: 't, I>(&mut self, section: &str, start: usize, items: I)
    where
        I: Iterator<Item = &'t Spanned<DeValue<'s>>>,
    {
        for (item, value) in items.enumerate() {
            match value.get_ref() {
                DeValue::Table(keys) if item < ITEMS_MAX => self.keys(section, item, keys),
                _ => return self.wrong_section(section, start),
            }
        }
    }

    fn keys(&mut self, section: &str, item: usize, keys: &DeTable<'_>) {
        for (name, start, value) in entries(keys) {
            let Some(key) = KeyIndex::find(section, name) else {
                self.unknown_key(section, name, start);
                continue;
            };
            let id = SettingId { item, key };
            let source = Source::File { path: self.path.to_owned(), line: self.line(start) };
            match key.key().parse_toml(value.get_ref()) {
                Ok(value) => self.settings.set(id, value, source),
                Err(mismatch) => self.errors.push(source.refusal(id, mismatch)),
            }
        }
    }

    fn line(&self, start: usize) -> usize {
        self.text.as_bytes()[..start].iter().filter(|byte| **byte == b'\n').count() + 1
    }

    fn place(&self, start: usize) -> String {
        format!("{}:{}", self.path.display(), self.line(start))
    }

    fn syntax(&mut self, error: &toml::de::Error) {
        let start = error.span().map_or(0, |span| span.start.min(self.text.len()));
        // What is missing at the end of a line is told of that line, not of the next.
        let start = self.text.as_bytes()[..start].trim_ascii_end().len();
        // Only the parser's first sentence: the rest may quote the text.
        let mut cause = error.message().lines().next().unwrap_or("malformed").to_owned();
        let line = self.text.lines().nth(self.line(start) - 1).unwrap_or_default();
        if line.contains(['“', '”', '„', '‘', '’', '\u{a0}', '\u{200b}']) {
            cause +=
                "; the line has typographic quotes or special spaces, so retype it in plain text";
        } else if let Some(hint) = quoting_hint(line) {
            cause += hint;
        }
        self.errors.push(ConfigError::Syntax { place: self.place(start), cause });
    }

    fn wrong_section(&mut self, name: &str, start: usize) {
        let expected = if is_listed(name) {
            format!(
                "the header [[{name}]], with double brackets, for each of up to {ITEMS_MAX} entries"
            )
        } else {
            format!("a section with the header [{name}]")
        };
        let place = format!("{}: {name}", self.place(start));
        self.errors.push(ConfigError::Value {
            place,
            found: "another kind of value".to_owned(),
            expected,
        });
    }

    fn unknown_section(&mut self, name: &str, start: usize) {
        // A known key outside its section is the likeliest slip; else a slip of the pen.
        let hint = match keys().find(|key| key.name == name) {
            Some(key) => format!("did you mean {name} under [{}]?", key.section),
            None => match nearest(name, sections()) {
                Some(section) => format!("did you mean [{section}]?"),
                None => format!("the sections are {}", sections().join(", ")),
            },
        };
        self.unknown("section", name, start, hint);
    }

    fn unknown_key(&mut self, section: &str, name: &str, start: usize) {
        let full = format!("{section}.{name}");
        let hint = match nearest_setting(&full) {
            _ if full == "credentials.read_only" => "did you mean mode = \"read_only\"?".to_owned(),
            Some(known) => format!("did you mean {known}?"),
            None => {
                let names = keys().filter(|key| key.section == section).map(|key| key.name);
                format!("[{section}] has {}", names.collect::<Vec<_>>().join(", "))
            }
        };
        self.unknown("key", &full, start, hint);
    }

    fn unknown(&mut self, what: &'static str, name: &str, start: usize, hint: String) {
        let place = self.place(start);
        self.errors.push(ConfigError::Unknown { place, what, name: name.to_owned(), hint });
    }
}

/// Advice for a line that does not parse, where its value suggests a cause.
fn quoting_hint(line: &str) -> Option<&'static str> {
    let value = line.split_once('=')?.1.trim_start();
    if value.starts_with('"') && value.contains('\\') {
        return Some("; put a value with backslashes in single quotes");
    }
    let is_bare = value.starts_with(|first: char| first.is_alphanumeric() || first == '/');
    (is_bare && DeValue::parse(value).is_err())
        .then_some("; put text, sizes and durations in quotes")
}

/// A table's entries in the order in which they are written.
fn entries<'t, 's>(table: &'t DeTable<'s>) -> Vec<Entry<'t, 's>> {
    let mut entries: Vec<Entry<'t, 's>> = table
        .iter()
        .map(|(name, value)| (name.get_ref().as_ref(), name.span().start, value))
        .collect();
    entries.sort_by_key(|(_, start, _)| *start);
    entries
}
