//! What a key is: its names in file, environment and flags, its kind, its default. All of them
//! are made from one entry in `table`, so no source can know a key that another does not.

use std::fmt;
use std::path::Path;

use nilas_service::memory::usable_bytes;
use toml::de::DeValue;

use super::kind::{Kind, Mismatch, Value};
use super::machine;
use super::table::SECTIONS;

/// One key of the configuration.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// The table that it stands in.
    pub section: &'static str,
    /// Its name there.
    pub name: &'static str,
    /// What it can be.
    pub kind: Kind,
    /// What it is when nobody says, as a variable would say it.
    pub default: Option<&'static str>,
    /// A shorter flag.
    pub short_flag: Option<&'static str>,
    /// Whether it names a file that holds the value of the key without the `_file` suffix.
    pub(super) is_value_file: bool,
    /// Whether leaving it out has another effect than setting it to `default`. `help` then says which.
    pub(super) differs_when_unset: bool,
    /// Whether it is a memory budget of the whole node, which may be a percentage.
    pub(super) takes_share: bool,
    /// Whether a reload applies a change of it. See [`Key::is_reloadable`].
    pub(super) reloads: bool,
    /// What it does, in a sentence.
    pub help: &'static str,
}

/// An entry of the table, which `section!` gives its names.
pub(super) const fn key(kind: Kind, default: Option<&'static str>, help: &'static str) -> Key {
    Key {
        section: "",
        name: "",
        kind,
        default,
        short_flag: None,
        is_value_file: false,
        differs_when_unset: false,
        takes_share: false,
        reloads: false,
        help,
    }
}

impl Key {
    /// `section.name`.
    pub fn dotted(&self) -> String {
        format!("{}.{}", self.section, self.name)
    }

    /// The environment variable that sets it.
    pub fn variable(&self) -> String {
        format!("NILAS_{}_{}", self.section, self.name).to_ascii_uppercase()
    }

    /// The default to show to people: only one that they could set without changing anything.
    pub fn shown_default(&self) -> Option<&'static str> {
        self.default.filter(|default| !default.is_empty() && !self.differs_when_unset)
    }

    /// Parses the value of a variable or a flag. Text may be empty if that is its default.
    pub(super) fn parse_text(&self, text: &str) -> Result<Value, Mismatch> {
        match (self.kind, self.default, text) {
            (Kind::Text, Some(""), "") => Ok(Value::Text(String::new())),
            _ if self.takes_share && text.contains('%') => {
                machine::parse_share(self.kind, text, usable_bytes(Path::new("/")))
            }
            _ => self.kind.parse_text(text),
        }
    }

    /// Parses a value of a TOML file.
    pub(super) fn parse_toml(&self, value: &DeValue<'_>) -> Result<Value, Mismatch> {
        match (self.kind, value) {
            (Kind::Text | Kind::Size { .. }, DeValue::String(text)) => self.parse_text(text),
            _ => self.kind.parse_toml(value),
        }
    }

    pub(super) const fn short(mut self, flag: &'static str) -> Key {
        self.short_flag = Some(flag);
        self
    }

    pub(super) const fn different_when_unset(mut self) -> Key {
        self.differs_when_unset = true;
        self
    }

    pub(super) const fn or_percentage(self) -> Key {
        Key { takes_share: true, ..self }
    }

    pub(super) const fn reloadable(self) -> Key {
        Key { reloads: true, ..self }
    }

    pub(super) const fn named(self, section: &'static str, name: &'static str) -> Key {
        Key { section, name, ..self }
    }

    /// The key that names a file with the value of this one; see `value_file`.
    pub(super) const fn value_file(self) -> Key {
        let help =
            "A file that contains the value of the setting without _file. Set only one of the two.";
        Key { is_value_file: true, reloads: self.reloads, ..key(Kind::Path, None, help) }
    }
}

/// The section of the clients' credentials, whose keys come once for each item: `[[credentials]]`.
pub(super) const CREDENTIALS: &str = "credentials";
/// The section of the catalogs, whose keys come once for each item: `[[catalog]]`.
pub(super) const CATALOGS: &str = "catalog";
/// The section of the rules of what is to be at hand: `[[warm]]`.
pub(super) const WARM_RULES: &str = "warm";
/// The section of the rules that divide the cache: `[[share]]`.
pub(super) const SHARES: &str = "share";
/// The section of the buckets that have an origin of their own: `[[bucket_group]]`.
pub(super) const BUCKET_GROUPS: &str = "bucket_group";
/// The section of the Postgres servers whose WAL is received: `[[wal]]`.
pub(super) const WAL_STREAMS: &str = "wal";
/// The sections whose keys come once for each item.
pub(super) const LISTED_SECTIONS: [&str; 6] =
    [BUCKET_GROUPS, CREDENTIALS, CATALOGS, WARM_RULES, SHARES, WAL_STREAMS];

/// Whether a section's keys come once for each item.
pub(super) fn is_listed(section: &str) -> bool {
    LISTED_SECTIONS.contains(&section)
}

/// The brackets around a section's name in a file.
pub(super) fn brackets(section: &str) -> (&'static str, &'static str) {
    if is_listed(section) { ("[[", "]]") } else { ("[", "]") }
}

/// Items that such a section can have.
pub(super) const ITEMS_MAX: usize = 1024;

/// A key's place in the table. It is displayed as `section.name`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyIndex {
    pub(super) section: u8,
    pub(super) row: u8,
}

impl KeyIndex {
    /// The key.
    pub fn key(self) -> &'static Key {
        &SECTIONS[usize::from(self.section)][usize::from(self.row)]
    }

    /// Every key, in order.
    pub fn all() -> impl Iterator<Item = KeyIndex> {
        (0..).zip(SECTIONS).flat_map(|(section, rows)| {
            (0..).zip(*rows).map(move |(row, _)| KeyIndex { section, row })
        })
    }

    /// The key `section.name`.
    pub fn find(section: &str, name: &str) -> Option<KeyIndex> {
        KeyIndex::of_section(section).find(|index| index.key().name == name)
    }

    pub(super) fn of_section(section: &str) -> impl Iterator<Item = KeyIndex> {
        KeyIndex::all().filter(move |index| index.key().section == section)
    }

    /// The key of the same name in another section.
    pub(super) fn in_section(self, section: &str) -> Option<KeyIndex> {
        KeyIndex::find(section, self.name())
    }

    pub(super) fn name(self) -> &'static str {
        self.key().name
    }

    pub(super) fn misread(self) -> ! {
        unreachable!("{self} has no value, or one of another kind than it is read as")
    }
}

impl fmt::Display for KeyIndex {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.key().dotted())
    }
}

/// Every key, in the order in which it is shown.
pub(super) fn keys() -> impl Iterator<Item = &'static Key> {
    SECTIONS.iter().copied().flatten()
}

/// Every section, in order.
pub fn sections() -> Vec<&'static str> {
    SECTIONS.iter().map(|rows| rows[0].section).collect()
}
