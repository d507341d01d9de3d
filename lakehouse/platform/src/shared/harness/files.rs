//! Finds the files that a program left in its output directory: `NAME.FORMAT`, further parts `NAME.NUMBER.FORMAT`, and
//! `NAME.clear`. A misnamed file is an error, since its rows would otherwise be lost silently.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde::Serialize;

use super::{Assignment, Failure};

/// File name extensions, which are also the `format` that `nilas-query` takes.
const FORMATS: [&str; 3] = ["jsonl", "csv", "parquet"];
const BLANK_BYTES_MAX: u64 = 256 << 10;

#[derive(Clone, Serialize)]
pub(super) struct OutputFile {
    #[serde(skip)]
    pub(super) path: PathBuf,
    format: String,
    pub(super) bytes: u64,
}

/// What a program has left for one output.
#[derive(Default)]
pub(super) struct Left {
    /// By their numbers.
    pub(super) parts: BTreeMap<u32, OutputFile>,
    /// Whether they replace all rows of the table.
    pub(super) clears: bool,
}

/// Returns an entry for each output.
pub(super) fn find(
    assignment: &Assignment,
    directory: &Path,
) -> Result<BTreeMap<String, Left>, Failure> {
    let mut outputs: BTreeMap<String, Left> =
        assignment.outputs.keys().map(|name| (name.clone(), Left::default())).collect();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let file_name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if file_name.starts_with('.') {
            continue;
        }
        let misnamed = || {
            Failure::fatal(format!(
                "{file_name:?} in $NILAS_OUTPUT is not the file of an output; write NAME.jsonl, \
                 NAME.csv or NAME.parquet for an [output.NAME] of deployment.toml"
            ))
        };
        let (name, ending) = file_name.split_once('.').ok_or_else(misnamed)?;
        let left = outputs.get_mut(name).filter(|_| path.is_file()).ok_or_else(misnamed)?;
        if ending == "clear" {
            left.clears = true;
            continue;
        }
        let (number, format) = ending.split_once('.').unwrap_or(("1", ending));
        let number = number.parse::<u32>().ok().filter(|_| FORMATS.contains(&format));
        let number = number.ok_or_else(misnamed)?;
        let (bytes, bytes_max) = (path.metadata()?.len(), assignment.output_bytes_max);
        if bytes > bytes_max {
            return Err(Failure::fatal(format!(
                "{file_name} has {bytes} bytes, and query.upload_bytes allows {bytes_max}; \
                 write fewer rows in a run, or raise that setting"
            )));
        }
        let file = OutputFile { path, format: format.to_owned(), bytes };
        if !is_blank(&file)? && left.parts.insert(number, file).is_some() {
            return Err(Failure::fatal(format!(
                "output {name} has several files without an order; number them, as in \
                 {name}.2.{format}"
            )));
        }
    }
    Ok(outputs)
}

/// Programs without rows often still write a line break or a byte order mark.
fn is_blank(file: &OutputFile) -> Result<bool, Failure> {
    let is_space = |it: char| it.is_whitespace() || it == '\u{feff}';
    Ok(file.bytes <= BLANK_BYTES_MAX
        && String::from_utf8_lossy(&fs::read(&file.path)?).chars().all(is_space))
}
