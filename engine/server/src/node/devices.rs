//! The node's cache devices. They are opened before the shards start, watched on the control runtime, and stay locked
//! until the node has gone.

use nilas_base::{Clock, counted};
use nilas_cache::home::persist;
use nilas_cache::object::identity::Geometry;
use nilas_cache::owner::disk::{self, DevicePlace};
use nilas_config::Config;
use nilas_shards::area::DevicePools;
use nilas_shards::device::{DeviceError, DeviceProblem, OpenDevice};
use nilas_shards::journal::OfflineJournals;
use nilas_shards::{Reactor, RingBody, RingOptions, open_ring};

use super::{Node, StartError};
use crate::startup::{self, Opened};

impl Node {
    /// Its first cache device, if it has one.
    pub fn device(&self) -> Option<&OpenDevice> {
        self.devices.first()
    }

    /// The cache devices that it could open.
    pub fn devices(&self) -> &[OpenDevice] {
        &self.devices
    }

    /// Opens the devices, and returns those that are pooled.
    pub(super) fn open_devices(&mut self, config: &Config) -> Result<Vec<DevicePools>, StartError> {
        let mut opened = startup::open_each_device(config)?;
        if opened.iter().flatten().any(|(_, layout)| !layout.serves(config.server.shard_count)) {
            opened = self.reshard(config, opened)?;
        }
        let pools =
            opened.iter().flatten().filter_map(|(_, layout)| DevicePools::new(layout)).collect();
        let (devices, statuses) = startup::usable_devices(config, opened)?;
        self.metrics.set_devices(statuses);
        if !devices.is_empty() {
            let places = devices.iter().map(DevicePlace::of).collect();
            self.control().spawn(disk::watch(self.metrics.clone(), places));
        }
        self.devices = devices;
        Ok(pools)
    }

    /// Divides the journals of the open devices among the configured shards.
    fn reshard(&self, config: &Config, mut opened: Vec<Opened>) -> Result<Vec<Opened>, StartError> {
        let shards = config.server.shard_count;
        tracing::info!(
            "dividing the disk cache among {}; its contents are kept",
            counted(shards.into(), "shard")
        );
        // Unlike io_uring, epoll takes no locked memory that the shards' rings may need.
        let ring = open_ring(RingBody::Epoll, RingOptions::default());
        let ring = ring.map_err(|cause| StartError::Shard { shard: 0, cause })?;
        let reactor = Reactor::new(ring, Clock::system());
        let mut journals = Vec::new();
        for (device, layout) in opened.iter().flatten() {
            journals.push(OfflineJournals::new(&reactor, device.file.clone(), layout.clone()));
        }
        let geometry =
            Geometry { origin_id: self.origin.id(), block_bytes: config.cache.block_bytes, shards };
        let dividing =
            persist::reshard(&reactor, &mut journals, geometry, config.cache.mapping_bytes);
        let mut outcomes = reactor.block_on(dividing).into_iter().zip(&journals);
        reactor.close();
        for slot in &mut opened {
            let Ok((device, layout)) = slot else { continue };
            match outcomes.next().expect("each open device has an outcome") {
                (Ok(()), journals) => *layout = journals.layout().clone(),
                (Err(cause), _) => {
                    let problem =
                        DeviceProblem::Failed { tried: "divided among the shards", cause };
                    *slot = Err(DeviceError { path: device.path.clone(), problem });
                }
            }
        }
        Ok(opened)
    }
}
