//! Decides how a CSV file is quoted, by all of its rows: the first odd quote may be in the last one.
//! RFC 4180 is tried first. Another convention is taken only if that fails and the whole file then fits.

use std::sync::Arc;

use super::file::{BlockReader, SurveyedFile, is_enclosed};
use crate::error::{ErrorKind, QueryError, Result};
use crate::ingest::invalid;
use crate::ingest::names::Names;
use crate::ingest::options::{Escape, Options, Quote};
use crate::ingest::spool::Spool;

/// Surveys a file with the quoting that the options give, or else the one that fits.
pub(crate) async fn survey(
    file: &Spool,
    options: &Options,
    table: Option<Arc<Names>>,
    notes: &mut Vec<String>,
) -> Result<SurveyedFile> {
    let error = match as_given(file, options, table.clone(), notes).await {
        Err(error) if error.kind == ErrorKind::InvalidInput && options.escape.is_none() => error,
        outcome => return outcome,
    };
    if options.quote.is_none()
        && let Some(surveyed) = unquoted(file, options, table.clone(), &error).await
    {
        let note = "quotes were read as ordinary characters, since they do not enclose values";
        notes.push(note.to_owned());
        return Ok(surveyed);
    }
    let escaped = Options { escape: Some(Escape::Backslash), ..options.clone() };
    let surveyed = as_given(file, &escaped, table, notes).await.map_err(|_| error)?;
    let note = "a backslash within quotes was read as the escape of a quote or a backslash";
    notes.push(note.to_owned());
    Ok(surveyed)
}

async fn as_given(
    file: &Spool,
    options: &Options,
    table: Option<Arc<Names>>,
    notes: &mut Vec<String>,
) -> Result<SurveyedFile> {
    let reader = BlockReader::open(file, options.clone(), table).await?;
    let surveyed = reader.survey_file(file).await?;
    let Some(line) = surveyed.survey.joined_line.filter(|_| options.quote.is_none()) else {
        return Ok(surveyed);
    };
    let doubt = format!(
        "a quote in line {line} joins lines that each have all fields; pass quote=none if quotes \
         are ordinary characters, or quote=double if they enclose values"
    );
    // Values with line breaks often have commas too, but hardly ever tabs.
    if surveyed.reader.layout.dialect.delimiter == b'\t' {
        return Err(invalid(doubt).at(line, 1));
    }
    notes.push(doubt);
    Ok(surveyed)
}

/// The file as tab-separated values without quoting, unless something speaks for quotes after all.
/// `error` is why it cannot be read with them.
async fn unquoted(
    file: &Spool,
    options: &Options,
    table: Option<Arc<Names>>,
    error: &QueryError,
) -> Option<SurveyedFile> {
    let options = Options { quote: Some(Quote::Absent), ..options.clone() };
    let reader = BlockReader::open(file, options, table).await.ok()?;
    let layout = &reader.layout;
    if layout.dialect.delimiter != b'\t' || layout.names.iter().any(|name| is_enclosed(name)) {
        return None;
    }
    // With short rows allowed, the pieces of a quoted value would pass for rows.
    if reader.options.short_rows {
        return None;
    }
    let surveyed = reader.survey_file(file).await.ok()?;
    let is_in_last_row = error.position.is_some_and(|it| it.line == surveyed.survey.last_line);
    let may_be_truncated = is_in_last_row && error.message.contains(super::rows::NEVER_CLOSED);
    (!surveyed.survey.has_enclosed_value && !may_be_truncated).then_some(surveyed)
}
