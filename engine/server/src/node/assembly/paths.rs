//! Gives a shard the optional I/O paths that the settings allow.

use std::sync::Arc;

use nilas_cache::owner::disk::DeviceAreas;
use nilas_config::Config;
use nilas_shards::store::Store;
use nilas_shards::{IoPath, IoPaths, PathState, Reactor, RingBody};

use super::Plan;

#[derive(Clone)]
pub(super) struct PathPlan {
    off: Vec<IoPath>,
    shards: u16,
    /// Of each shard.
    spare_memory_bytes: u64,
}

impl Plan {
    /// The same plan for a node that may use so much memory beyond its budgets, to keep spliced sectors on huge pages.
    #[must_use]
    pub(crate) fn with_spare_memory(mut self, bytes: u64) -> Plan {
        self.paths.spare_memory_bytes = bytes / u64::from(self.geometry.shards);
        self
    }
}

impl PathPlan {
    pub(super) fn new(config: &Config) -> PathPlan {
        let server = &config.server;
        let allowed = [
            (IoPath::SendZc, server.zero_copy),
            (IoPath::Splice, server.zero_copy && server.tls.is_none()),
            (IoPath::RegisteredRead, config.disk.register),
            (IoPath::PolledRead, config.disk.poll),
        ];
        let off = allowed.into_iter().filter_map(|(path, is_on)| (!is_on).then_some(path));
        PathPlan { off: off.collect(), shards: server.shard_count, spare_memory_bytes: 0 }
    }

    /// `store` is the shard's data store, still empty.
    pub(super) fn enable(
        &self,
        reactor: &Reactor,
        paths: &Arc<IoPaths>,
        devices: &[DeviceAreas],
        store: &mut Store,
    ) {
        if reactor.ring_body() == RingBody::Simulated {
            return;
        }
        self.off.iter().for_each(|path| paths.set_state(*path, PathState::Off));
        if !self.off.contains(&IoPath::Splice) {
            store.spare_huge_pages(self.spare_memory_bytes);
            match store.enable_zero_copy() {
                Ok(()) => paths.set_state(IoPath::Splice, PathState::On),
                Err(error) => {
                    tracing::warn!(%error, "zero-copy sends are unavailable on loopback, so large \
                    responses are copied; allow vmsplice and splice, or set server.zero_copy = false")
                }
            }
        }
        let devices = devices.iter().map(|device| device.file.clone()).collect();
        reactor.enable_paths(paths, devices, store, self.shards);
    }
}
