//! The optional I/O paths of all shards, for the Prometheus page and as JSON.

use nilas_cache::metrics::Metrics;
use nilas_service::exposition::Exposition;
use nilas_shards::{IoPath, PathState};
use serde_json::{Value, json};

pub(super) fn write(metrics: &Metrics, page: &mut Exposition) {
    let help = "Sends and reads that took an optional I/O path. send_zc_copied: the kernel copied after all.";
    let mut family = page.counter("nilas_io_path_operations_total", help);
    for &path in IoPath::ALL {
        family.sample(&[("path", path.name())], operations(metrics, path));
    }
    family.sample(&[("path", "send_zc_copied")], copied_sends(metrics));
    let help = "Shards that have an optional I/O path (on), or lack it for a reason.";
    let mut family = page.gauge("nilas_io_path_shards", help);
    for &path in IoPath::ALL {
        for (state, count) in shards(metrics, path) {
            family.sample(&[("path", path.name()), ("state", state)], count);
        }
    }
}

pub(super) fn json(metrics: &Metrics) -> Value {
    let of_path = |&path: &IoPath| {
        let shards: Value = shards(metrics, path).collect();
        (path.name(), json!({"operations": operations(metrics, path), "shards": shards}))
    };
    let mut paths: Value = IoPath::ALL.iter().map(of_path).collect();
    paths[IoPath::SendZc.name()]["copied"] = copied_sends(metrics).into();
    paths
}

fn operations(metrics: &Metrics, path: IoPath) -> u64 {
    metrics.io_paths().iter().map(|shard| shard.operations(path)).sum()
}

fn copied_sends(metrics: &Metrics) -> u64 {
    metrics.io_paths().iter().map(|shard| shard.copied_sends()).sum()
}

/// The number of shards in each state.
fn shards(metrics: &Metrics, path: IoPath) -> impl Iterator<Item = (&'static str, u64)> {
    let count = move |state| metrics.io_paths().iter().filter(|it| it.state(path) == state).count();
    PathState::ALL.iter().map(move |&state| (state.name(), count(state) as u64))
}
