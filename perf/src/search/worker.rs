//! The process that builds or searches an index of `nilas-search`, apart from the harness so that its
//! memory can be measured. `lakehouse.search_speed.workers` describes its files and commands.

use std::fs::File;
use std::io::{BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nilas_base::Clock;
use nilas_search::vector::{
    Build, Column, Found, Index, Parameters, Progress, Quantized, Segment, Vectors, build,
};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::command::say;
use crate::error::{Doing, Error, Result};

/// Rows that `nilas-query` decodes at a time.
const BATCH_ROWS: usize = 1024;
/// The name of the only data file in the index.
const PATH: &str = "vectors";

#[derive(Deserialize)]
#[serde(tag = "command", rename_all = "lowercase")]
enum Command {
    Build { vectors: PathBuf, dimension: usize, threads: usize, index: PathBuf },
    Load { vectors: PathBuf, index: PathBuf, spill: PathBuf },
    Search { queries: PathBuf, k: usize, list: usize },
}

/// Responds to each line of standard input with a line of JSON.
pub(crate) fn serve() -> Result<()> {
    let (clock, mut loaded) = (Clock::system(), None);
    say("{}\n");
    for line in std::io::stdin().lines() {
        let response =
            match serde_json::from_str(&line.doing("reading a command")?).map_err(failed)? {
                Command::Build { vectors, dimension, threads, index } => {
                    save(&clock, &read(&vectors, dimension)?, threads, &index)?
                }
                Command::Load { vectors, index, spill } => {
                    let blob = std::fs::read(index).doing("reading the index")?;
                    let index = Index::decode(&blob).map_err(failed)?;
                    loaded = Some((load(&vectors, &index, &spill)?, index));
                    json!({})
                }
                Command::Search { queries, k, list } => {
                    let (vectors, index) = loaded.as_ref().ok_or(failed("no index is loaded"))?;
                    let parts = [vectors.part(PATH, None)];
                    let search =
                        |query: &[f32]| index.search_parts(query, k, list, &parts).map_err(failed);
                    search_all(&clock, &*read(&queries, index.dimension())?, search)?
                }
            };
        say(&format!("{response}\n"));
    }
    Ok(())
}

fn save(clock: &Clock, vectors: &Arc<Vectors>, threads: usize, path: &Path) -> Result<Value> {
    let began = clock.now();
    let built = build(&Build {
        parameters: Parameters::default(),
        field_id: 1,
        snapshot_id: 1,
        dimension: vectors.dimension(),
        segments: &[Segment { path: PATH, vectors, rows: None }],
        previous: None,
        threads,
        progress: &Progress::default(),
    });
    let seconds = clock.now().since(began).as_secs_f64();
    std::fs::write(path, built.map_err(failed)?.index.encode()).doing("writing the index")?;
    Ok(json!({ "seconds": seconds }))
}

fn search_all(
    clock: &Clock,
    queries: &Vectors,
    search: impl Fn(&[f32]) -> Result<Found>,
) -> Result<Value> {
    let (began, mut rows) = (clock.now(), Vec::with_capacity(queries.len()));
    for query in (0..queries.len() as u32).filter_map(|row| queries.get(row)) {
        let found = search(query)?;
        rows.push(found.hits.iter().map(|hit| hit.row).collect::<Vec<_>>());
    }
    let seconds = clock.now().since(began).as_secs_f64();
    Ok(json!({ "seconds": seconds, "rows": rows }))
}

/// Loads vectors as `nilas-query` caches a data file, with `spill` as the temporary file.
fn load(path: &Path, index: &Index, spill: &Path) -> Result<Column> {
    let (metric, dimension) = (index.parameters().metric, index.dimension());
    let (mut file, rows) = open(path, dimension)?;
    let mut writer = File::create(spill).doing("creating the temporary file")?;
    if !Quantized::is_worthwhile(dimension, rows) {
        return read(path, dimension).map(Column::Floats);
    }
    let floats = File::open(spill).doing("opening the temporary file")?;
    let read_at = move |buffer: &mut [u8], offset| floats.read_exact_at(buffer, offset);
    let mut quantized = Quantized::with_capacity(metric, dimension, rows, read_at);
    for first in (0..rows).step_by(BATCH_ROWS) {
        let batch = read_rows(&mut file, dimension, BATCH_ROWS.min(rows - first))?;
        quantized.append(&batch, &mut writer).doing("writing the temporary file")?;
    }
    Ok(Column::Quantized(Box::new(quantized)))
}

/// Reads a matrix of little-endian floats.
fn read(path: &Path, dimension: usize) -> Result<Arc<Vectors>> {
    let (mut file, rows) = open(path, dimension)?;
    read_rows(&mut file, dimension, rows).map(Arc::new)
}

/// A matrix's file, and its number of rows.
fn open(path: &Path, dimension: usize) -> Result<(BufReader<File>, usize)> {
    let file = File::open(path).doing("opening the vectors")?;
    let bytes = file.metadata().doing("opening the vectors")?.len() as usize;
    let rows = bytes.checked_div(4 * dimension).ok_or(failed("the dimension is 0"))?;
    Ok((BufReader::new(file), rows))
}

fn read_rows(file: &mut impl Read, dimension: usize, rows: usize) -> Result<Vectors> {
    let mut row = vec![[0; 4]; dimension];
    let mut vectors = Vectors::with_capacity(dimension, rows);
    for _ in 0..rows {
        file.read_exact(row.as_flattened_mut()).doing("reading the vectors")?;
        vectors.push(Some(&row.iter().map(|it| f32::from_le_bytes(*it)).collect::<Vec<_>>()));
    }
    Ok(vectors)
}

fn failed(reason: impl ToString) -> Error {
    Error::Failed(reason.to_string())
}
