//! `--help` and the reference page, both made from the table of keys. Nothing is explained here:
//! what a key does is said once, in `table`.

use std::fmt::Write;
use std::time::Duration;

use super::key::{BUCKET_GROUPS, Key, KeyIndex, brackets, keys, sections};
use super::kind::Kind;
use super::unit::{duration_text, size_text};

/// Column at which a flag's meaning begins.
const MEANING_COLUMN: usize = 6;
/// Characters of a line of help.
const LINE_CHARACTERS_MAX: usize = 96;

const USAGE: &str = "\
nilas-server: an S3 cache in front of an object store.

Usage: nilas-server [FILE] [--section.key VALUE]...

Without arguments it serves a local directory, nilas-data, on loopback with generated credentials.
Flags override environment variables, which override the file, which overrides the defaults.
Sizes and durations have units: 64KiB, 1.5Gi, 10GB; 30ms, 1.5s, 1h30m. Separate lists with commas.

      --config FILE      the TOML configuration file; the same as FILE [NILAS_CONFIG]
      --check            check the configuration, machine, origins and catalogs, then exit
      --validate         check only the configuration; works while a node is running
      --help             print this help
      --reference        print all settings as Markdown
      --version          print the version
";

const NOTES: &str = "
For a repeated section such as [[credentials]], these names set the first entry;
--credentials.1.access_key and NILAS_CREDENTIALS_1_ACCESS_KEY set the second. Every user of the
machine can see flags, so pass secrets in files or environment variables.
";

/// The start of the reference page.
const INTRODUCTION: &str = include_str!("reference.md.in");

/// The text of `--help`.
pub fn help_text() -> String {
    let mut text = USAGE.to_owned();
    for section in sections() {
        let brackets = brackets(section);
        let _ = writeln!(text, "\n{}{section}{}", brackets.0, brackets.1);
        for key in keys().filter(|key| key.section == section) {
            write_key(&mut text, key);
        }
    }
    text.push_str(NOTES);
    text
}

fn write_key(text: &mut String, key: &Key) {
    let short = key.short_flag.map(|flag| format!(", --{flag}")).unwrap_or_default();
    let flag = format!("--{}{short} {}", key.dotted(), placeholder(&key.kind));
    let _ = writeln!(text, "  {flag}  [{}]", key.variable());
    let meaning = match key.shown_default() {
        Some(default) => format!("{} Default: {default}.", key.help),
        None => key.help.to_owned(),
    };
    for line in wrapped(&meaning, LINE_CHARACTERS_MAX - MEANING_COLUMN) {
        let _ = writeln!(text, "{:MEANING_COLUMN$}{line}", "");
    }
}

fn placeholder(kind: &Kind) -> String {
    match kind {
        Kind::Address => "IP:PORT".to_owned(),
        Kind::Boolean => "true|false".to_owned(),
        Kind::Choice(words) => words.join("|"),
        Kind::Count { .. } | Kind::Decimal { .. } => "NUMBER".to_owned(),
        Kind::CountOrAuto { .. } => "NUMBER|auto".to_owned(),
        Kind::Size { .. } | Kind::PowerOfTwoSize { .. } => "SIZE".to_owned(),
        Kind::Duration { .. } => "DURATION".to_owned(),
        Kind::Text => "TEXT".to_owned(),
        Kind::Secret => "SECRET".to_owned(),
        Kind::Path | Kind::UnixPath => "PATH".to_owned(),
        Kind::Endpoint | Kind::Url => "URL".to_owned(),
        Kind::Domains => "DOMAIN,...".to_owned(),
        Kind::Host => "HOST[:PORT]".to_owned(),
        Kind::Hosts => "HOST[:PORT],...".to_owned(),
        Kind::Devices => "PATH[=SIZE],...".to_owned(),
        Kind::Globs => "PATTERN,...".to_owned(),
        Kind::Prefixes => "PREFIX,...".to_owned(),
        Kind::Columns => "COLUMN,...".to_owned(),
        Kind::Networks => "NETWORK,...".to_owned(),
        Kind::Headers => "NAME=VALUE,...".to_owned(),
    }
}

/// Breaks a text into lines at its spaces.
pub fn wrapped(text: &str, characters_max: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split(' ') {
        let last = lines.last_mut().expect("there is always a line");
        if !last.is_empty() && last.chars().count() + 1 + word.chars().count() > characters_max {
            lines.push(word.to_owned());
        } else {
            if !last.is_empty() {
                last.push(' ');
            }
            last.push_str(word);
        }
    }
    lines
}

/// The reference page: a table of keys for each section.
pub fn reference_markdown() -> String {
    let mut page = INTRODUCTION.to_owned();
    for section in sections() {
        let brackets = brackets(section);
        let _ = writeln!(page, "\n## `{}{section}{}`\n", brackets.0, brackets.1);
        page.push_str("| Key | Value | Meaning |\n|---|---|---|\n");
        let mut origin_keys = Vec::new();
        for key in keys().filter(|key| key.section == section) {
            if section == BUCKET_GROUPS && KeyIndex::find("origin", key.name).is_some() {
                origin_keys.push(format!("`{}`", key.name));
            } else if !key.is_value_file {
                write_row(&mut page, key);
            }
        }
        if !origin_keys.is_empty() {
            let names = origin_keys.join(", ");
            let _ = writeln!(page, "\nThese keys are as in `[origin]`: {names}.");
        }
    }
    page
}

/// A key's row, which also names its `_file` variant.
fn write_row(page: &mut String, key: &Key) {
    let _ = write!(page, "| `{}`", key.name);
    let file_key = KeyIndex::find(key.section, &format!("{}_file", key.name)).map(KeyIndex::key);
    if let Some(file_key) = file_key.filter(|file_key| file_key.is_value_file) {
        let _ = write!(page, ", `{}`", file_key.name);
    }
    let _ = write!(page, " | {}", short_type(&key.kind));
    if let Some(default) = key.shown_default() {
        let _ = write!(page, " (`{default}`)");
    }
    let mark = if key.is_reloadable() { " **Reloadable.**" } else { "" };
    let _ = writeln!(page, " | {}{mark} |", key.help);
}

/// A type in a word or two. Errors and `nilas config explain` describe it in full.
fn short_type(kind: &Kind) -> String {
    let duration = |nanoseconds: &u64| duration_text(Duration::from_nanos(*nanoseconds));
    match kind {
        Kind::Boolean => "boolean".to_owned(),
        Kind::Choice(words) => words.join(", "),
        Kind::Count { min, max } => format!("{min}–{max}"),
        Kind::CountOrAuto { max } => format!("auto, 1–{max}"),
        Kind::Decimal { max } => format!("decimal, 0–{max}"),
        Kind::Size { min, max } => format!("{}–{}", size_text(*min), size_text(*max)),
        Kind::PowerOfTwoSize { min, max } => {
            format!("power of two, {}–{}", size_text(*min), size_text(*max))
        }
        Kind::Duration { min_ns, max_ns } => format!("{}–{}", duration(min_ns), duration(max_ns)),
        _ => placeholder(kind),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_names_every_key_and_fits_a_terminal() {
        let text = help_text();
        for key in keys() {
            assert!(text.contains(&format!("--{}", key.dotted())), "{}", key.dotted());
            assert!(text.contains(&key.variable()), "{}", key.variable());
        }
        let long = text.lines().find(|line| line.chars().count() > 110);
        assert_eq!(long, None, "a line is too long");
    }

    #[test]
    fn the_reference_names_every_key_in_its_section() {
        let page = reference_markdown();
        for key in keys() {
            let (open, close) = brackets(key.section);
            let heading = format!("`{open}{}{close}`", key.section);
            let section = page.split("\n## ").find(|section| section.starts_with(&heading));
            let name = format!("`{}`", key.name);
            assert!(section.is_some_and(|section| section.contains(&name)), "{}", key.dotted());
        }
    }

    #[test]
    fn the_reference_page_is_what_the_table_says() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/CONFIGURATION.md");
        let page = std::fs::read_to_string(path).expect("docs/CONFIGURATION.md can be read");
        assert!(
            page == reference_markdown(),
            "docs/CONFIGURATION.md is old: nilas-server --reference > docs/CONFIGURATION.md"
        );
    }
}
