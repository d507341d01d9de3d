//! The process that builds or searches an index of `nilas-search`, apart from the harness so that its
//! memory can be measured. `lakehouse.search_speed.workers` describes its files and commands.

use std::fs::File;
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nilas_base::Clock;
use nilas_search::vector::{Build, Index, Parameters, Progress, Search, Segment, Vectors, build};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::command::say;
use crate::error::{Doing, Error, Result};

#[derive(Deserialize)]
#[serde(tag = "command", rename_all = "lowercase")]
enum Command {
    Build { vectors: PathBuf, dimension: usize, threads: usize, index: PathBuf },
    Load { vectors: PathBuf, index: PathBuf },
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
                Command::Load { vectors, index } => {
                    let blob = std::fs::read(index).doing("reading the index")?;
                    let index = Index::decode(&blob).map_err(failed)?;
                    loaded = Some((read(&vectors, index.dimension())?, index));
                    json!({})
                }
                Command::Search { queries, k, list } => {
                    let (vectors, index) = loaded.as_ref().ok_or(failed("no index is loaded"))?;
                    let search = Search { query: &[], k, list, segments: &[segment(vectors)] };
                    search_all(&clock, index, &*read(&queries, index.dimension())?, search)?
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
        segments: &[segment(vectors)],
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
    index: &Index,
    queries: &Vectors,
    search: Search<'_>,
) -> Result<Value> {
    let (began, mut rows) = (clock.now(), Vec::with_capacity(queries.len()));
    for query in (0..queries.len() as u32).filter_map(|row| queries.get(row)) {
        let found = index.search(&Search { query, ..search }).map_err(failed)?;
        rows.push(found.hits.iter().map(|hit| hit.row).collect::<Vec<_>>());
    }
    let seconds = clock.now().since(began).as_secs_f64();
    Ok(json!({ "seconds": seconds, "rows": rows }))
}

fn segment(vectors: &Arc<Vectors>) -> Segment<'_> {
    Segment { path: "vectors", vectors, rows: None }
}

/// Reads a matrix of little-endian floats.
fn read(path: &Path, dimension: usize) -> Result<Arc<Vectors>> {
    let file = File::open(path).doing("opening the vectors")?;
    let bytes = file.metadata().doing("opening the vectors")?.len() as usize;
    let rows = bytes.checked_div(4 * dimension).ok_or(failed("the dimension is 0"))?;
    let (mut file, mut row) = (BufReader::new(file), vec![[0; 4]; dimension]);
    let mut vectors = Vectors::with_capacity(dimension, rows);
    for _ in 0..rows {
        file.read_exact(row.as_flattened_mut()).doing("reading the vectors")?;
        vectors.push(Some(&row.iter().map(|it| f32::from_le_bytes(*it)).collect::<Vec<_>>()));
    }
    Ok(Arc::new(vectors))
}

fn failed(reason: impl ToString) -> Error {
    Error::Failed(reason.to_string())
}
