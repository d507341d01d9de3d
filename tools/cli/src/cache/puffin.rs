//! `nilas inspect` for a table's statistics file: its blobs, and what each vector index holds.
//! An index is decoded as `nilas-query` decodes it, so the two agree on whether it is damaged.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use nilas_iceberg::puffin::{self, Blob};
use nilas_search::vector::Index;
use serde::Serialize;

use crate::exit::{Exit, Report};
use crate::output::{escape, json_text, size_text, table};

const MAGIC: [u8; 4] = *b"PFA1";

/// All that is shown.
#[derive(Serialize)]
pub(super) struct PuffinReport {
    path: String,
    bytes: usize,
    blobs: Vec<BlobReport>,
}

#[derive(Serialize)]
struct BlobReport {
    #[serde(rename = "type")]
    kind: String,
    bytes: usize,
    index: Option<IndexReport>,
    damage: Option<String>,
}

#[derive(Serialize)]
struct IndexReport {
    snapshot_id: i64,
    field_id: i32,
    dimension: usize,
    metric: &'static str,
    degree: u32,
    build_list: u32,
    alpha: f32,
    rows: usize,
    unreachable_rows: usize,
    nodes: usize,
    edges: usize,
    /// Decoded, without the vectors.
    memory_bytes: usize,
    files: Vec<String>,
}

impl PuffinReport {
    /// Reads the Puffin file at a path. Returns `None` for anything else.
    pub(super) fn read(path: &Path) -> Result<Option<PuffinReport>, String> {
        let mut magic = [0; 4];
        let is_puffin = path.is_file()
            && File::open(path).and_then(|mut file| file.read_exact(&mut magic)).is_ok()
            && magic == MAGIC;
        if !is_puffin {
            return Ok(None);
        }
        let name = path.display().to_string();
        let file =
            std::fs::read(path).map_err(|error| format!("{name} cannot be read: {error}"))?;
        let blobs = puffin::read(&file)
            .map_err(|error| format!("{name} is truncated or cannot be inspected: {error}"))?;
        let blobs = blobs.iter().map(BlobReport::new).collect();
        Ok(Some(PuffinReport { path: name, bytes: file.len(), blobs }))
    }

    /// The text, and a failure status if an index is damaged.
    pub(super) fn report(&self, json: bool) -> Report {
        let is_damaged = self.blobs.iter().any(|blob| blob.damage.is_some());
        let text = if json { json_text(self) } else { self.text() };
        Report { text, exit: if is_damaged { Exit::Failed } else { Exit::Success } }
    }

    fn text(&self) -> String {
        let size = |bytes: usize| size_text(bytes as u64);
        let blobs = || self.blobs.iter().enumerate();
        let rows =
            blobs().map(|(number, it)| [number.to_string(), escape(&it.kind), size(it.bytes)]);
        let mut parts = vec![
            format!("{}: a Puffin file of {}", escape(&self.path), size(self.bytes)),
            table(["blob", "type", "size"], rows),
        ];
        for (number, blob) in blobs() {
            let text = blob.index.as_ref().map(IndexReport::text).or(blob.damage.clone());
            parts.extend(text.map(|text| format!("blob {number}: {text}")));
        }
        parts.iter().map(|part| part.trim_end()).collect::<Vec<_>>().join("\n\n")
    }
}

impl BlobReport {
    fn new(blob: &Blob<'_>) -> BlobReport {
        let decoded =
            (blob.kind == Index::BLOB_TYPE).then(|| Index::decode(blob.bytes)).transpose();
        BlobReport {
            kind: blob.kind.clone(),
            bytes: blob.bytes.len(),
            damage: decoded.as_ref().err().map(ToString::to_string),
            index: decoded.ok().flatten().as_ref().map(IndexReport::new),
        }
    }
}

impl IndexReport {
    fn new(index: &Index) -> IndexReport {
        let parameters = index.parameters();
        IndexReport {
            snapshot_id: index.snapshot_id(),
            field_id: index.field_id(),
            dimension: index.dimension(),
            metric: parameters.metric.name(),
            degree: parameters.degree,
            build_list: parameters.build_list,
            alpha: parameters.alpha,
            rows: index.rows(),
            unreachable_rows: index.unreachable_rows(),
            nodes: index.nodes(),
            edges: index.edges(),
            memory_bytes: index.bytes(),
            files: index.files().map(str::to_owned).collect(),
        }
    }

    fn text(&self) -> String {
        let IndexReport { metric, degree, build_list, alpha, .. } = self;
        let mean_degree = self.edges as f64 / self.nodes.max(1) as f64;
        let facts = [
            ("snapshot", self.snapshot_id.to_string()),
            ("column", format!("field {}, dimension {}", self.field_id, self.dimension)),
            (
                "built with",
                format!("{metric}, degree {degree}, build list {build_list}, alpha {alpha}"),
            ),
            ("rows", format!("{} ({} unreachable)", self.rows, self.unreachable_rows)),
            ("nodes", self.nodes.to_string()),
            ("edges", format!("{} ({mean_degree:.1} per node)", self.edges)),
            ("memory", format!("{} without the vectors", size_text(self.memory_bytes as u64))),
        ];
        let files = self.files.iter().map(|path| ("data file", escape(path)));
        let lines = facts.into_iter().chain(files).map(|(name, it)| format!("\n  {name:<12}{it}"));
        format!("an intact vector index{}", lines.collect::<String>())
    }
}
