//! Text for people: colours, tables, units, and writes that survive a closed pipe.
//! Whatever comes from a node, a catalog or an object key goes through [`escape`] first.

use std::io::{self, ErrorKind, IsTerminal, Write};
use std::sync::OnceLock;

use nilas_base::{GIB, KIB, MIB};
use serde::Serialize;

use crate::exit::{Exit, Failure};

/// A word that would be left shorter than this is cut at its end instead.
const KEPT_CHARACTERS_MIN: usize = 12;

static COLOR: OnceLock<bool> = OnceLock::new();

/// When to use colours.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum ColorChoice {
    Auto,
    Always,
    Never,
}

impl ColorChoice {
    /// Decides for the rest of the process.
    pub(crate) fn apply(self) {
        let is_disabled = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        COLOR.get_or_init(|| match self {
            ColorChoice::Auto => is_ansi_terminal(&io::stdout()) && !is_disabled,
            ColorChoice::Always => true,
            ColorChoice::Never => false,
        });
    }
}

/// Whether a stream is a terminal that understands escape sequences.
pub(crate) fn is_ansi_terminal(stream: &impl IsTerminal) -> bool {
    stream.is_terminal() && std::env::var_os("TERM").is_none_or(|name| name != "dumb")
}

/// An SGR code of ECMA-48.
#[derive(Clone, Copy)]
pub(crate) enum Style {
    Bold = 1,
    Dim = 2,
    Red = 31,
    Green = 32,
    Yellow = 33,
    Cyan = 36,
}

impl Style {
    pub(crate) fn paint(self, text: &str) -> String {
        match COLOR.get() {
            Some(true) => format!("\x1b[{}m{text}\x1b[0m", self as u8),
            _ => text.to_owned(),
        }
    }
}

/// Makes control characters and bidirectional overrides visible, so that they cannot act.
pub(crate) fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if character.is_control()
            || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
        {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// The same, keeping line breaks.
pub(crate) fn escape_lines(text: &str) -> String {
    text.lines().map(escape).collect::<Vec<_>>().join("\n")
}

/// Writes to standard output. A closed pipe stops the command, silently and successfully.
pub(crate) fn write(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    out.write_all(bytes).and_then(|()| out.flush()).map_err(|error| {
        Exit::failed_if(error.kind() != ErrorKind::BrokenPipe)
            .because(format!("cannot write to standard output: {error}"))
    })
}

pub(crate) fn write_line(text: &str) -> Result<(), Failure> {
    write(format!("{text}\n").as_bytes())
}

/// Writes a line to standard error, if that is open.
pub(crate) fn warn(text: &str) {
    let _ = writeln!(io::stderr(), "{}", escape_lines(text));
}

/// A path that is valid in any directory.
pub(crate) fn absolute_text(path: &std::path::Path) -> String {
    std::path::absolute(path).as_deref().unwrap_or(path).display().to_string()
}

pub(crate) fn json_text(value: &impl Serialize) -> String {
    serde_json::to_string_pretty(value).expect("all keys are strings")
}

/// A size in the largest unit that leaves it whole, or to a tenth.
pub(crate) fn size_text(bytes: u64) -> String {
    let units = [(GIB << 10, "TiB"), (GIB, "GiB"), (MIB, "MiB"), (KIB, "KiB")];
    match units.into_iter().find(|(unit, _)| bytes >= *unit) {
        None => format!("{bytes} B"),
        Some((unit, name)) if bytes.is_multiple_of(unit) => format!("{} {name}", bytes / unit),
        Some((unit, name)) => format!("{:.1} {name}", bytes as f64 / unit as f64),
    }
}

pub(crate) fn signed_size_text(bytes: i64) -> String {
    format!("{}{}", if bytes < 0 { "-" } else { "" }, size_text(bytes.unsigned_abs()))
}

pub(crate) fn percent_text(share: Option<f64>) -> String {
    share.map_or("-".to_owned(), |share| format!("{:.1} %", 100.0 * share))
}

/// Wraps a text that starts at column `indent` to the terminal. For a pipe it stays one line.
pub(crate) fn wrap(text: &str, indent: usize) -> String {
    let columns = rustix::termios::tcgetwinsize(io::stdout()).map(|size| usize::from(size.ws_col));
    let columns = columns.ok().filter(|it| *it > 2 * indent).unwrap_or(usize::MAX);
    nilas_config::wrapped(text, columns - indent).join(&format!("\n{:indent$}", ""))
}

/// Aligned columns under a heading: numbers to the right, text to the left. Cells may be painted.
pub(crate) fn table<const COLUMNS: usize>(
    heads: [&str; COLUMNS],
    rows: impl IntoIterator<Item = [String; COLUMNS]>,
) -> String {
    let rows: Vec<[String; COLUMNS]> = rows.into_iter().collect();
    let is_number = |cell: &String| {
        cell.chars().take_while(|it| *it != ' ').all(|it| it.is_ascii_digit() || ".-".contains(it))
    };
    let columns: [(usize, bool); COLUMNS] = std::array::from_fn(|column| {
        let cells = || rows.iter().map(|row| &row[column]);
        (
            cells().map(|cell| width(cell)).fold(width(heads[column]), usize::max),
            cells().all(is_number),
        )
    });
    let line = |cells: &[String; COLUMNS]| {
        let pad = |(cell, (columns, is_right)): (&String, (usize, bool))| {
            let padding = " ".repeat(columns - width(cell));
            if is_right { padding + cell } else { format!("{cell}{padding}") }
        };
        cells.iter().zip(columns).map(pad).collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    let heads = Style::Bold.paint(&line(&heads.map(str::to_owned)));
    std::iter::once(heads).chain(rows.iter().map(line)).collect::<Vec<_>>().join("\n")
}

/// The characters of a text, each with whether it is shown or part of a [`Style`].
fn characters(text: &str) -> impl Iterator<Item = (char, bool)> {
    text.chars().scan(false, |in_sequence, character| {
        let is_hidden = *in_sequence || character == '\x1b';
        *in_sequence = is_hidden && character != 'm';
        Some((character, !is_hidden))
    })
}

fn width(text: &str) -> usize {
    characters(text).filter(|(_, is_shown)| *is_shown).count()
}

/// Fits a line into `columns`, keeping its styles. The cut is in the middle of a long last word,
/// because object keys differ at their end.
pub(crate) fn clip(line: &str, columns: usize) -> String {
    let (excess, last) =
        (width(line).saturating_sub(columns), line.rsplit(' ').next().unwrap_or(line));
    if excess > 0 && !last.contains('\x1b') && width(last) > excess + KEPT_CHARACTERS_MIN {
        let head = (width(last) - excess) / 3;
        let shortened =
            last.chars().take(head).chain(['…']).chain(last.chars().skip(head + excess + 1));
        return line[..line.len() - last.len()].chars().chain(shortened).collect();
    }
    let mut shown = 0;
    let kept = characters(line).filter(|(_, is_shown)| {
        shown += usize::from(*is_shown);
        !is_shown || shown <= columns
    });
    kept.map(|(character, _)| character).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_could_control_a_terminal_is_escaped() {
        assert_eq!(escape("\x1b[2J\n\u{9b}\u{202e}'日本'"), r"\u{1b}[2J\n\u{9b}\u{202e}'日本'");
    }

    #[test]
    fn colours_take_no_room() {
        let rows =
            [["\x1b[31mmm\x1b[0m", "1.5 MiB"], ["long", "-"]].map(|row| row.map(str::to_owned));
        assert_eq!(
            table(["A", "B"], rows),
            "A           B\n\x1b[31mmm\x1b[0m    1.5 MiB\nlong        -"
        );
        assert_eq!(clip("9 lake/events/day=1/7.parquet", 19), "9 lake/…1/7.parquet");
        assert_eq!(clip("a\x1b[31mmm\x1b[0mz", 2), "a\x1b[31mm\x1b[0m");
    }
}
