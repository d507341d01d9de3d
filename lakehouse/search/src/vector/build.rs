//! Builds an index, or extends the previous one. `nodes` decides which rows share a node, and the
//! `diskann` crate inserts the nodes into the graph that `provider` stores.

mod nodes;
mod provider;

use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, Waker};

use diskann::ANNResult;
use diskann::graph::DiskANNIndex;
use diskann::graph::config::{Builder, MaxDegree, PruneKind};
use diskann::provider::DefaultContext;

use self::nodes::Nodes;
use self::provider::{Graph, InPlace};
use super::index::{File, Index, Parameters};
use super::metric::DIMENSION_MAX;
use super::row_set::RowSet;
use super::vectors::Segment;

/// Nodes that are inserted at the same time do not see each other, which matters in a small graph.
const SEQUENTIAL_NODES: u32 = 1024;

/// What to index.
#[derive(Clone, Copy, Debug)]
pub struct Build<'a> {
    /// The metric and the shape of the graph.
    pub parameters: Parameters,
    /// The Iceberg field ID of the column.
    pub field_id: i32,
    /// The snapshot that `segments` belong to.
    pub snapshot_id: i64,
    /// Vectors with another number of components are skipped.
    pub dimension: usize,
    /// All data files of the snapshot, with their live rows.
    pub segments: &'a [Segment<'a>],
    /// It is extended if it has the same parameters, and all of its rows are still live.
    pub previous: Option<&'a Index>,
    /// The number of threads, including the calling one. With one, the result is deterministic.
    pub threads: usize,
    /// Reports on the build, and can cancel it.
    pub progress: &'a Progress,
}

/// The result of a build.
#[derive(Debug)]
pub struct Built {
    /// The new index.
    pub index: Index,
    /// Live rows that are null or have no distance to other vectors.
    pub skipped_rows: u64,
    /// Whether the previous graph was extended.
    pub extended: bool,
}

/// Why a build failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BuildError {
    /// [`Progress::cancel`] was called.
    #[error("the index build was cancelled")]
    Cancelled,
    /// A parameter or the input is out of range.
    #[error("{0}")]
    Invalid(String),
}

/// The state that a build shares with its observers.
#[derive(Debug, Default)]
pub struct Progress {
    done: AtomicU64,
    total: AtomicU64,
    is_cancelled: AtomicBool,
}

impl Progress {
    /// The nodes inserted so far.
    pub fn done(&self) -> u64 {
        self.done.load(Relaxed)
    }

    /// The nodes to insert, or 0 while they are being counted.
    pub fn total(&self) -> u64 {
        self.total.load(Relaxed)
    }

    /// Makes the build fail after the nodes that it is working on.
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Relaxed);
    }

    fn check(&self) -> Result<(), BuildError> {
        if self.is_cancelled.load(Relaxed) { Err(BuildError::Cancelled) } else { Ok(()) }
    }
}

/// The peak memory of indexing `rows` rows and encoding the result, without the vectors and the
/// previous index.
pub fn build_bytes(rows: usize, parameters: &Parameters, threads: usize) -> usize {
    let (degree, list) = (parameters.degree as usize, parameters.build_list as usize);
    // The adjacency lists exist twice while they are packed, and again while they are encoded.
    let row_bytes = 4 * (degree_with_slack(parameters) + degree) + 96;
    let thread_bytes = 32 * degree * list + (64 << 10);
    rows.saturating_mul(row_bytes).saturating_add(threads.max(1).saturating_mul(thread_bytes))
}

/// Builds the index of a snapshot. It blocks until it is done.
pub fn build(build: &Build<'_>) -> Result<Built, BuildError> {
    let Build { parameters, field_id, snapshot_id, dimension, progress, threads, .. } = *build;
    parameters.check().map_err(BuildError::Invalid)?;
    if !(1..=DIMENSION_MAX).contains(&dimension) {
        let reason = format!("the dimension must be from 1 to {DIMENSION_MAX}, not {dimension}");
        return Err(BuildError::Invalid(reason));
    }
    let Nodes { segments, rows, previous, skipped_rows } = Nodes::assign(build)?;
    let (old, all) = (previous.map_or(0, Index::nodes) as u32, rows.first.len() as u32);
    progress.done.store(0, Relaxed);
    progress.total.store(u64::from(all - old), Relaxed);

    let (degree, slack) = (parameters.degree as usize, degree_with_slack(&parameters));
    let (list, kind) = (parameters.build_list as usize, PruneKind::TriangleInequality);
    let mut config = Builder::new(degree, MaxDegree::new(slack), list, kind);
    config.alpha(parameters.alpha);
    let config = config.build().map_err(|error| BuildError::Invalid(error.to_string()))?;
    let graph = Graph::new(build, &segments, rows.first.clone(), previous);
    let graph = DiskANNIndex::new(config, graph, threads.try_into().ok());

    let insert = |node: u32| {
        complete(graph.insert(&InPlace, &DefaultContext, &node, node));
        progress.done.fetch_add(1, Relaxed);
    };
    let sequential = SEQUENTIAL_NODES.clamp(old, all);
    for_each_node(old..sequential, 1, progress, &insert)?;
    for_each_node(sequential..all, threads, progress, &insert)?;
    let prune = |node: u32| complete(graph.prune_range(&InPlace, &DefaultContext, [node]));
    for_each_node(0..all, threads, progress, &prune)?;

    let (offsets, edges) = graph.provider().pack();
    let file = |segment: &Segment<'_>| {
        let rows = segment.vectors.len();
        File { path: segment.path.into(), rows: rows as u32, reachable: RowSet::none(rows) }
    };
    let files = segments.iter().map(file).collect();
    let index = Index { parameters, field_id, snapshot_id, dimension, files, rows, offsets, edges };
    Ok(Built { index: index.with_reachable_rows(), skipped_rows, extended: previous.is_some() })
}

/// A list may grow to this length during the build, so that not every new edge causes a prune.
fn degree_with_slack(parameters: &Parameters) -> usize {
    (parameters.degree as usize * 13).div_ceil(10)
}

fn for_each_node(
    nodes: Range<u32>,
    threads: usize,
    progress: &Progress,
    work: &(dyn Fn(u32) + Sync),
) -> Result<(), BuildError> {
    let next = AtomicU64::new(nodes.start.into());
    let run = || {
        while progress.check().is_ok()
            && let node = next.fetch_add(1, Relaxed)
            && node < nodes.end.into()
        {
            work(node as u32);
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..threads.min(nodes.len()) {
            // If a thread cannot be started, the others do its share.
            let _ = std::thread::Builder::new().name("index-build".into()).spawn_scoped(scope, run);
        }
        run();
    });
    progress.check()
}

/// Runs an operation of `diskann`, which waits or fails only if its provider does.
fn complete(operation: impl Future<Output = ANNResult<()>>) {
    let outcome = pin!(operation).poll(&mut Context::from_waker(Waker::noop()));
    assert!(matches!(outcome, Poll::Ready(Ok(()))), "a graph in memory gave {outcome:?}");
}
