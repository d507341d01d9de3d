//! Finds the comment lines above a header when no option says what a comment is.
//! A header may start with `#` too, as in `#id` or `# of items`, and so may data, as in `#ff0000`.

use nilas_base::counted;

use super::{Row, Sample};
use crate::ingest::blocks::{Start, line_ends};
use crate::ingest::csv::rows::Dialect;
use crate::ingest::names::Names;
use crate::ingest::options::{Header, Options};

/// The first row below `top` that does not start with `#`. `top` itself if there is none, or if
/// options decide.
pub(super) fn below(text: &str, top: Start, options: &Options) -> Start {
    let mut rows = filled_lines(text, top).peekable();
    let has_mark = rows.peek().is_some_and(|(_, line)| line.starts_with('#'));
    if !has_mark || options.header != Header::Detect || options.comment.is_some() {
        return top;
    }
    rows.find(|(_, line)| !line.starts_with('#')).map_or(top, |(start, _)| start)
}

/// Where the comments end. The lines from `top` to `below` start with `#`.
pub(super) fn end(
    text: &str,
    top: Start,
    below: Start,
    dialect: Dialect,
    table: Option<&Names>,
) -> Start {
    if below == top {
        return top;
    }
    let sample = Sample::read(text, below, dialect);
    let Some(next) = sample.rows.first() else { return top };
    if next.is_known(table) || (!next.has_values() && sample.heads_values(0)) {
        return below;
    }
    let width = sample.width().0;
    let mut marked = filled_lines(text, top).take_while(|(at, _)| at.line < below.line).peekable();
    let mut is_first = true;
    while let Some((start, line)) = marked.next() {
        let own = Sample::read(line, Start { offset: 0, line: 1 }, dialect);
        let row = own.rows.first().filter(|row| row.cells.len() == width);
        let is_remark = line.starts_with("# ") || line.starts_with("##");
        let heads_data = marked.peek().is_none() && next.has_values() && !sample.heads_values(0);
        if row.is_some_and(|row: &Row| !is_remark || heads_data || row.is_known(table)) {
            return if is_first { top } else { start };
        }
        is_first = false;
    }
    below
}

pub(super) fn note(top: Start, end: Start) -> String {
    format!("skipped {} of comments above line {}", counted(end.line - top.line, "line"), end.line)
}

/// The lines from `top` on that are not blank, each with its start.
fn filled_lines(text: &str, top: Start) -> impl Iterator<Item = (Start, &str)> {
    let rest = &text[top.offset as usize..];
    let ends = line_ends(rest.as_bytes()).chain([rest.len()]);
    let mut offset = 0;
    let lines = (top.line..).zip(ends).map(move |(line, end)| {
        let start = std::mem::replace(&mut offset, end);
        (Start { offset: top.offset + start as u64, line }, &rest[start..end])
    });
    lines.filter(|(_, line)| !line.trim().is_empty())
}
