//! Reads one sheet of an Excel workbook, by writing it to a temporary file that the CSV reader takes from there.
//! So titles, headers, totals and types are found as in any other spreadsheet's export. That file has one line for
//! each row of the sheet, and exactly the cells that hold text are in quotes: see [`Escape::Sheet`].
//! Cells are streamed. Only the workbook's shared strings and styles, and a sheet's merged ranges, are in memory.

mod area;
mod cells;
mod package;
mod sheet;

use calamine::{DataRef, Reader, Sheet, SheetType, SheetVisible};

pub(crate) use self::area::Area;
use self::package::{Package, unreadable};
use super::input::Text;
use super::names::fold;
use super::number::Mark;
use super::options::{Escape, Format, Options, Quote};
use super::spool::Spool;
use super::upload::Stop;
use super::{Detected, empty_file, invalid, shown};
use crate::error::Result;

const ZIP_MAGIC: &[u8] = b"PK\x03\x04";
/// Microsoft's compound file, which holds an `.xls` workbook or an encrypted one.
const COMPOUND_MAGIC: &[u8] = b"\xd0\xcf\x11\xe0";
/// Sheets that a message lists.
const LISTED_SHEETS_MAX: usize = 30;

/// Whether a file with these first bytes may be a workbook.
pub(crate) fn has_magic(start: &[u8]) -> bool {
    start.starts_with(ZIP_MAGIC) || start.starts_with(COMPOUND_MAGIC)
}

/// The options with which the result of [`to_text`] is read.
pub(crate) fn csv_options(options: &Options) -> Options {
    Options {
        format: Some(Format::Xlsx),
        delimiter: Some(b','),
        quote: Some(Quote::Character(b'"')),
        escape: Some(Escape::Sheet),
        decimal: Some(Mark::Point),
        ..options.clone()
    }
}

/// Converts the sheet that `options` select. `bytes_max` limits both the unpacked workbook and the result.
pub(crate) fn to_text(
    file: &Spool,
    options: &Options,
    bytes_max: u64,
    stop: &Stop,
) -> Result<Text> {
    if options.format.is_some_and(|format| format != Format::Xlsx) {
        return Err(invalid(
            "the file is a ZIP archive or an Excel workbook, not CSV or JSON; unpack it, or read \
             it with format=xlsx or read_xlsx",
        ));
    }
    if options.date_format.as_ref().is_some_and(|format| !format.allows_iso) {
        return Err(invalid(
            "this date_format could also match the workbook's date cells; load the dates that \
             are written as text with the option text, and convert them with to_date",
        ));
    }
    let mut notes = Vec::new();
    let converted = Package::open(file, bytes_max, stop).and_then(|mut package| {
        let name = choose_sheet(&mut package, options.sheet.as_deref(), &mut notes)?;
        Ok((sheet::convert(&mut package, &name, options, &mut notes)?, name))
    });
    // Either of these has reached the library as a failure to read.
    stop.check()?;
    crate::memory::check()?;
    let (file, name) = converted?;
    let detected =
        Detected { format: Format::Xlsx, sheet: Some(name), notes, ..Detected::default() };
    Ok(Text { file, detected })
}

/// The sheet with the wanted name or number, or else the only visible one that has values.
fn choose_sheet(
    package: &mut Package,
    wanted: Option<&str>,
    notes: &mut Vec<String>,
) -> Result<String> {
    let mut sheets = package.book.sheets_metadata().to_vec();
    sheets.retain(|sheet| sheet.typ == SheetType::WorkSheet);
    let is_visible = |sheet: &Sheet| sheet.visible == SheetVisible::Visible;
    if let Some(wanted) = wanted {
        let exact = sheets.iter().find(|sheet| sheet.name == wanted);
        let named = exact.or_else(|| sheets.iter().find(|sheet| fold(&sheet.name) == fold(wanted)));
        let index = wanted.parse::<usize>().ok().and_then(|number| number.checked_sub(1));
        let found = named.or_else(|| sheets.iter().filter(|sheet| is_visible(sheet)).nth(index?));
        return found.map(|sheet| sheet.name.clone()).ok_or_else(|| {
            invalid(format!(
                "the workbook has no sheet {}, only {}",
                shown(wanted),
                listed(&sheets)
            ))
        });
    }
    let mut filled = Vec::new();
    for sheet in sheets {
        if has_values(package, &sheet.name)? {
            filled.push(sheet);
        }
    }
    let (visible, hidden): (Vec<_>, Vec<_>) = filled.iter().cloned().partition(is_visible);
    match &visible[..] {
        [only] => {
            if !hidden.is_empty() {
                let hidden = listed(&hidden);
                notes.push(format!("hidden sheets were not read: {hidden}; see the option sheet"));
            }
            Ok(only.name.clone())
        }
        [] if hidden.is_empty() => Err(empty_file()),
        _ => Err(invalid(format!(
            "the workbook has values in the sheets {}; choose one with the option sheet",
            listed(&filled)
        ))),
    }
}

fn has_values(package: &mut Package, sheet: &str) -> Result<bool> {
    let mut cells = package.book.worksheet_cells_reader(sheet).map_err(unreadable)?;
    while let Some(cell) = cells.next_cell_with_formula_metadata().map_err(unreadable)? {
        if cell.formula.is_some() || cell.value != DataRef::Empty {
            return Ok(true);
        }
    }
    Ok(false)
}

fn listed(sheets: &[Sheet]) -> String {
    let names = sheets.iter().take(LISTED_SHEETS_MAX).map(|sheet| shown(&sheet.name));
    let more = if sheets.len() > LISTED_SHEETS_MAX { ", ..." } else { "" };
    names.collect::<Vec<_>>().join(", ") + more
}
