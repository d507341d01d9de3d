//! What a cluster member needs of the machine, and the cluster's part of `--check`.
//! No peer is contacted here.

use std::io::{self, Write};

use nilas_base::MIB;
use nilas_config::{ClusterConfig, Config};
use nilas_shards::Finding;

use super::warning;
use crate::cluster::{identity, seeds};

/// The log of this node's invalidations (16 MiB and its index), and the membership.
const NODE_BYTES: u64 = 19 * MIB;
/// A shard's peer connections. Data in transit counts against the configured budgets.
const SHARD_BYTES: u64 = 3 * MIB / 2;

/// The memory that membership takes beside the budgets.
pub(super) fn memory_bytes(config: &Config) -> u64 {
    let shards = u64::from(config.server.shard_count);
    config.cluster.as_ref().map_or(0, |_| NODE_BYTES + shards * SHARD_BYTES)
}

pub(super) fn exposed_secret(config: &ClusterConfig) -> Option<Finding> {
    Some(warning(
        format!("{}.", nilas_config::exposure(&config.secret_file)?),
        "Other users of this machine can join the cluster and read every object through it.",
        "Restrict the permissions of cluster.secret_file.".to_owned(),
    ))
}

/// Prints the node's identity and the seeds' addresses; false if the node would not start.
pub(super) fn check<W: Write>(config: &ClusterConfig, page: &mut W) -> io::Result<bool> {
    writeln!(page, "\n# Cluster\n")?;
    let port = config.listen.port();
    let identity = identity::name(config, port)
        .and_then(|name| Ok((name, identity::advertised(config, config.listen)?)));
    match &identity {
        Ok((name, address)) => writeln!(page, "ok: it would join as {name} at {address}")?,
        Err(problem) => writeln!(page, "error: {problem}")?,
    }
    if config.seeds.is_empty() {
        writeln!(page, "ok: without cluster.seeds, it would wait for other nodes to contact it")?;
    }
    // Side by side, because each lookup may take the resolver's whole timeout.
    std::thread::scope(|scope| {
        let lookups = config.seeds.iter().map(|seed| scope.spawn(move || describe(seed, port)));
        let lookups: Vec<_> = lookups.collect();
        let mut lines = lookups.into_iter().map(|it| it.join().expect("a lookup does not panic"));
        lines.try_for_each(|line| writeln!(page, "{line}"))
    })?;
    Ok(identity.is_ok())
}

fn describe(seed: &nilas_config::PeerAddress, default_port: u16) -> String {
    match seeds::resolve(seed, default_port) {
        Ok(addresses) => {
            let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
            format!("ok: the seed {seed} is at {}", addresses.join(", "))
        }
        Err(cause) => format!(
            "warning: cannot resolve {seed} in cluster.seeds: {cause}; the node would start and \
             retry; check the name and DNS"
        ),
    }
}
