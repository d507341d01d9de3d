//! Turns the header and the survey of a CSV file into columns: their names and notation.
//! A file has one decimal mark. The order of day and month is decided for each column by its own dates.

use datafusion::arrow::datatypes::{FieldRef, SchemaRef};
use nilas_base::HashSet;

use super::layout::Layout;
use crate::error::{QueryError, Result};
use crate::ingest::column::Notation;
use crate::ingest::names::{Namer, Names, fold};
use crate::ingest::number::Mark;
use crate::ingest::options::Options;
use crate::ingest::profile::{Example, Profile};
use crate::ingest::{invalid, shown};

/// A field of the file and the column that it fills.
#[derive(Clone)]
pub(crate) struct Mapping {
    /// Counted from 0.
    pub position: usize,
    pub name: String,
    pub notation: Notation,
}

struct Named<'a> {
    position: usize,
    name: String,
    profile: &'a Profile,
    /// The existing table's column.
    target: Option<FieldRef>,
}

/// The columns to load, and the decimal mark.
pub(crate) fn map(
    layout: &Layout,
    profiles: &[Profile],
    options: &Options,
    table: Option<&SchemaRef>,
    notes: &mut Vec<String>,
) -> Result<(Vec<Mapping>, Mark)> {
    let mut columns = name(layout, profiles, notes);
    if let Some(table) = table {
        match_table(&mut columns, layout, table)?;
    }
    let mark = match options.decimal {
        Some(mark) => mark,
        None => decimal_mark(&columns, layout.dialect.delimiter, options)?,
    };
    let mut mappings = Vec::new();
    for Named { position, name, profile, target } in columns {
        // In a new table, dates in both orders stay text.
        let order = match (profile.order(), &target) {
            (Err(reason), Some(field)) if field.data_type().is_temporal() => {
                let name = shown(&name);
                return Err(invalid(format!("column {name}: {reason}; write all dates alike")));
            }
            (order, _) => order.unwrap_or_default(),
        };
        if target.as_ref().is_some_and(|field| field.data_type().is_numeric())
            && let Some(Example { line, value }) = profile.possible_code()
        {
            notes.push(format!(
                "column {}: {value} in line {line} was stored as a number; if it is a code, give the \
                 table's column the type VARCHAR and load the file again",
                shown(&name)
            ));
        }
        // Nothing shows what the comma means in a workbook's text cell, so it is refused.
        let mark = (!options.is_sheet()).then_some(mark);
        let notation = Notation { mark, order, format: options.date_format.clone() };
        let name = target.map_or(name, |field| field.name().clone());
        mappings.push(Mapping { position, name, notation });
    }
    Ok((mappings, mark))
}

/// Gives each field a distinct name in lower case. Fields without a name and values are left out.
fn name<'a>(layout: &Layout, profiles: &'a [Profile], notes: &mut Vec<String>) -> Vec<Named<'a>> {
    let mut namer = Namer::new(layout.names.iter().map(String::as_str));
    let has_header = layout.header_line.is_some();
    let mut columns = Vec::new();
    for (position, (written, profile)) in layout.names.iter().zip(profiles).enumerate() {
        let written = fold(written);
        if written.is_empty() && profile.is_empty() && has_header {
            continue;
        }
        let (name, problem) = namer.name(&written, position);
        if let Some(problem) = problem.filter(|_| has_header) {
            let (field, name) = (position + 1, shown(&name));
            notes.push(format!("field {field} has {problem} and is read as {name}"));
        }
        columns.push(Named { position, name, profile, target: None });
    }
    columns
}

/// Finds each field's column by name, or by position if the file has no header.
fn match_table(columns: &mut [Named], layout: &Layout, table: &SchemaRef) -> Result<()> {
    if layout.header_line.is_none() && columns.len() != table.fields().len() {
        return Err(invalid(format!(
            "without a header, the file must have the table's {} columns, but it has {}",
            table.fields().len(),
            columns.len()
        )));
    }
    let names = Names::new(table.fields());
    let mut taken = HashSet::default();
    for column in columns {
        let mut index = column.position;
        if let Some(line) = layout.header_line {
            let fail = |reason| {
                invalid(format!("line {line}, column {reason}")).at(line, index as u64 + 1)
            };
            let written = names.get(&layout.names[index]).filter(|found| !taken.contains(found));
            let found = written.map_or_else(|| names.find(&column.name), Ok).map_err(fail)?;
            if !taken.insert(found) {
                return Err(fail(format!("{} is in the header twice", shown(&column.name))));
            }
            index = found;
        }
        column.target = Some(table.fields()[index].clone());
    }
    Ok(())
}

/// The mark that the file's numbers show. Fails if some number could then still be misread.
fn decimal_mark(columns: &[Named], delimiter: u8, options: &Options) -> Result<Mark> {
    let numeric = || {
        columns.iter().filter(|column| match &column.target {
            Some(field) => field.data_type().is_numeric(),
            None => column.profile.is_numeric() && !options.keeps_text(&column.name),
        })
    };
    let needing = |mark: Mark| {
        numeric()
            .find_map(|column| Some((column, column.profile.needs_mark[mark as usize].as_ref()?)))
    };
    let usual = match delimiter {
        b',' => Some(Mark::Point),
        b';' => Some(Mark::Comma),
        _ => None,
    };
    let shown_by_file = match (needing(Mark::Point), needing(Mark::Comma)) {
        (Some(_), None) => Some(Mark::Point),
        (None, Some(_)) => Some(Mark::Comma),
        (Some((_, point)), Some((column, comma))) if usual != Some(Mark::Point) => {
            let reason =
                format!("has a decimal comma, but {} in line {} a point", point.value, point.line);
            return Err(doubtful(column, comma, &reason));
        }
        _ => None,
    };
    let mark = shown_by_file.unwrap_or(Mark::Point);

    // Columns in which nothing but numbers like `1,234` shows the mark.
    for column in numeric().filter(|column| column.profile.needs_mark.iter().all(Option::is_none)) {
        for written in [Mark::Point, Mark::Comma] {
            let Some(example) = &column.profile.either_mark[written as usize] else { continue };
            let (is_shown, is_usual) = (shown_by_file.is_some(), usual == Some(mark));
            // Reading it as thousands needs more evidence than reading it as a fraction.
            if !(if written == mark { is_shown || is_usual } else { is_shown && is_usual }) {
                let reason = format!(
                    "is ambiguous, as \"{}\" may mark decimals or thousands",
                    written.character()
                );
                return Err(doubtful(column, example, &reason));
            }
        }
    }
    Ok(mark)
}

fn doubtful(column: &Named, Example { line, value }: &Example, reason: &str) -> QueryError {
    invalid(format!(
        "line {line}, column {}: {value} {reason}; name the decimal mark with the option decimal, \
         as \".\" or \",\"",
        shown(&column.name)
    ))
    .at(*line, column.position as u64 + 1)
}
