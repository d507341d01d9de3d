//! Starts the ports that lead to the origins, and sets the limits of their schedulers.
//! Each origin has its own, so one that hangs cannot take the places of the others.

use std::sync::Arc;

use nilas_config::Config;
use nilas_origin::{ORIGIN_IN_FLIGHT_MAX, ORIGIN_QUEUE_MAX, Origin, OriginPort, PortLimits};
use rustix::process::{Resource, getrlimit};
use tokio::runtime::Handle;

use super::assembly::clients_share;

/// The ports of the default origin and of the bucket groups.
pub(super) fn start_ports(
    config: &Config,
    runtime: &Handle,
    origin: &Arc<dyn Origin>,
) -> (OriginPort, Vec<OriginPort>) {
    let (wanted, origins) = (config.origin.in_flight_requests_max, config.origins().count() as u64);
    let files_max = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let in_flight_max = wanted.min(connections_max(files_max, origins));
    if in_flight_max < wanted {
        tracing::warn!(
            "the limit of {files_max} open files allows {in_flight_max} concurrent requests to each \
             origin instead of {wanted} (origin.in_flight_requests_max); raise it with `ulimit -Hn`, \
             or LimitNOFILE= in systemd"
        );
    }
    let bytes = config.limits.buffer_bytes - clients_share(config.limits.buffer_bytes);
    let limits = PortLimits {
        queue_max: ORIGIN_QUEUE_MAX * in_flight_max.div_ceil(ORIGIN_IN_FLIGHT_MAX),
        in_flight_max,
        bytes_max: bytes / origins,
    };
    let start = || OriginPort::start(runtime, Arc::clone(origin), limits);
    (start(), config.bucket_groups.iter().map(|_| start()).collect())
}

/// Connections to one origin that leave half of the open files to clients. Startup warns of limits below the floor.
fn connections_max(files_max: u64, origins: u64) -> usize {
    usize::try_from(files_max / 2 / origins).unwrap_or(usize::MAX).max(ORIGIN_IN_FLIGHT_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_share_half_of_the_open_files() {
        assert_eq!(connections_max(8192, 1), 4096);
        assert_eq!(connections_max(8192, 4), 1024);
        assert_eq!(connections_max(256, 1), ORIGIN_IN_FLIGHT_MAX);
    }
}
