//! The warm-GET suite: signed GETs of objects that `nilas-server` holds in memory, beside nginx
//! serving the same files unsigned. The aims are ratios of processor time in the same run.

use std::io::Write;
use std::path::PathBuf;

use crate::error::Result;
use crate::matrix::run_matrix;
use crate::record::Row;
use crate::server::{NodeOrigin, NodePlan, object_folder, start_nginx, start_node, start_tls_node};
use crate::suite::{Outcome, RunOptions, all_objects};

const SUITE: &str = "warm-get";
const NILAS: &str = "nilas";
const REFERENCE: &str = "nginx";

/// Highest ratio to nginx aimed at, by object size in bytes.
const AIMS: [(usize, f64); 2] = [(4096, 0.9), (65_536, 1.2)];

const TLS_SUITE: &str = "warm-get-tls";
const NILAS_TLS: &str = "nilas-tls";
/// Highest ratio of the node with TLS to the node without.
const TLS_AIMS: [(usize, f64); 2] = [(65_536, 1.5), (1_048_576, 1.6)];

/// Options of the suite.
#[derive(Clone, Debug, clap::Args)]
pub struct WarmGetOptions {
    /// Shards of nilas-server and workers of nginx, each on a core of its own.
    #[arg(long, default_value_t = 1)]
    pub shards: usize,
    /// nilas-server's ring: auto, io_uring or epoll.
    #[arg(long, default_value = "io_uring")]
    pub ring: String,
    /// The nilas-server to measure; built from this checkout by default.
    #[arg(long)]
    pub server_binary: Option<PathBuf>,
    /// Measure nginx alone, to see how quiet the machine is.
    #[arg(long)]
    pub nginx_alone: bool,
    /// Compare the node over TLS with the node over plain HTTP, without nginx.
    #[arg(long, conflicts_with_all = ["nginx_alone", "discard"])]
    pub tls: bool,
}

/// Runs the suite; one line a cell goes to `progress`.
pub fn measure(
    options: &WarmGetOptions,
    run: &RunOptions,
    progress: &mut dyn Write,
) -> Result<Outcome> {
    let layout = run.layout(options.shards)?;
    let classes = run.size_classes();
    let folder = object_folder(&all_objects(&classes))?;
    let node = NodePlan {
        binary: options.server_binary.clone(),
        origin: NodeOrigin::Folder(folder.path().to_owned()),
        cores: layout.server_cores.clone(),
        shards: options.shards,
        ring: options.ring.clone(),
        data_bytes: "1GiB".to_owned(),
        flags: Vec::new(),
        config: String::new(),
    };
    let nginx = || start_nginx(folder.path(), &layout.server_cores);
    let (suite, reference, servers) = if options.tls {
        (TLS_SUITE, NILAS, vec![start_tls_node(&node, NILAS_TLS)?, start_node(&node)?])
    } else if options.nginx_alone {
        (SUITE, REFERENCE, vec![nginx()?])
    } else {
        (SUITE, REFERENCE, vec![start_node(&node)?, nginx()?])
    };
    let plan = run.plan(suite, reference, &layout);
    let rows = run_matrix(&plan, &servers, &classes, progress)?;
    let mut facts = run.facts(&layout);
    facts.push(("shards".to_owned(), options.shards.to_string()));
    facts.push(("ring".to_owned(), options.ring.clone()));
    Ok(Outcome { suite, reference, facts, rows })
}

/// The highest ratio aimed at for `row`, if there is one.
pub fn aim(row: &Row) -> Option<f64> {
    let aims = match (row.suite.as_str(), row.server.as_str()) {
        (SUITE, NILAS) => AIMS,
        (TLS_SUITE, NILAS_TLS) => TLS_AIMS,
        _ => return None,
    };
    aims.iter().find(|(size_bytes, _)| *size_bytes == row.size_bytes).map(|(_, ratio)| *ratio)
}

/// The aims that `rows` miss, in words; `None` when every aim is met.
pub fn missed_aims(rows: &[Row]) -> Option<String> {
    let missed: Vec<String> = rows
        .iter()
        .filter_map(|row| {
            let aim = aim(row)?;
            let (size, connections, ratio) = (row.size_bytes, row.connections, row.cpu_ratio);
            (ratio > aim).then(|| {
                format!("{size} bytes at {connections} connections: {ratio:.2}, aim {aim:.2}")
            })
        })
        .collect();
    (!missed.is_empty()).then(|| format!("aims missed: {}", missed.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::row;

    #[test]
    fn only_the_node_has_aims() {
        assert_eq!(aim(&row("nilas", 4096, 0.5)), Some(0.9));
        assert_eq!(aim(&row("nilas", 1 << 20, 0.5)), None);
        assert_eq!(aim(&row("nginx", 4096, 1.0)), None);
    }

    #[test]
    fn a_missed_aim_is_named() {
        let rows = [row("nilas", 4096, 0.89), row("nilas", 65_536, 1.25), row("nginx", 4096, 1.0)];
        let missed = missed_aims(&rows).expect("one is missed");
        assert_eq!(missed, "aims missed: 65536 bytes at 16 connections: 1.25, aim 1.20");
        assert_eq!(missed_aims(&rows[..1]), None);
    }
}
