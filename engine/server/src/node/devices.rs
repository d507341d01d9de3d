//! The node's cache devices. They are opened before the shards start, watched on the control runtime, and stay locked
//! until the node has gone.

use std::time::Duration;

use nilas_base::{Clock, HashSet, counted};
use nilas_cache::home::persist;
use nilas_cache::object::identity::{Digest16, Geometry};
use nilas_cache::owner::disk::{self, DevicePlace};
use nilas_config::Config;
use nilas_service::systemd::notify_systemd;
use nilas_shards::area::DevicePools;
use nilas_shards::device::{DeviceError, DeviceProblem, OpenDevice, clear_further, note_uncleared};
use nilas_shards::disk::Layout;
use nilas_shards::journal::OfflineJournals;
use nilas_shards::{Reactor, RingBody, RingOptions, open_ring};

use super::{Node, StartError};
use crate::startup::{self, Opened};

/// How long systemd is asked to wait for each step of clearing a device.
const CLEARING_STEP_TIME_MAX: Duration = Duration::from_secs(300);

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
        if config.disk.encrypted {
            opened.iter_mut().for_each(|slot| change(slot, note_uncleared));
        } else if opened.iter().flatten().any(|(_, layout)| !layout.is_cleared()) {
            self.erase_kms_objects(config, &mut opened)?;
        }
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

    fn geometry(&self, config: &Config) -> Geometry {
        let (block_bytes, shards) = (config.cache.block_bytes, config.server.shard_count);
        Geometry { origin_id: self.origin.id(), block_bytes, shards }
    }

    /// Overwrites all that may belong to an object under SSE-KMS, on the devices that may have got such objects.
    fn erase_kms_objects(&self, config: &Config, opened: &mut [Opened]) -> Result<(), StartError> {
        let (reactor, journals) = offline_journals(opened)?;
        let plain =
            reactor.block_on(persist::versions_without_kms(&journals, self.geometry(config)));
        reactor.close();
        std::thread::scope(|scope| {
            for slot in opened {
                let plain = &plain;
                scope.spawn(move || change(slot, |device, layout| clear(device, layout, plain)));
            }
        });
        Ok(())
    }

    /// Divides the journals of the open devices among the configured shards.
    fn reshard(&self, config: &Config, mut opened: Vec<Opened>) -> Result<Vec<Opened>, StartError> {
        let shards = config.server.shard_count;
        tracing::info!(
            "dividing the disk cache among {}; its contents are kept",
            counted(shards.into(), "shard")
        );
        let (reactor, mut journals) = offline_journals(&opened)?;
        let geometry = self.geometry(config);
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

/// The journals of the open devices, and their reactor, which the caller must close.
fn offline_journals(opened: &[Opened]) -> Result<(Reactor, Vec<OfflineJournals>), StartError> {
    // Unlike io_uring, epoll takes no locked memory that the shards' rings may need.
    let ring = open_ring(RingBody::Epoll, RingOptions::default());
    let ring = ring.map_err(|cause| StartError::Shard { shard: 0, cause })?;
    let reactor = Reactor::new(ring, Clock::system());
    let mut journals = Vec::new();
    for (device, layout) in opened.iter().flatten() {
        journals.push(OfflineJournals::new(&reactor, device.file.clone(), layout.clone()));
    }
    Ok((reactor, journals))
}

/// Changes a device if it is open. It counts as failed if the change fails.
fn change(
    slot: &mut Opened,
    apply: impl FnOnce(&OpenDevice, &mut Layout) -> Result<(), DeviceProblem>,
) {
    let Ok((device, layout)) = slot else { return };
    if let Err(problem) = apply(device, layout) {
        *slot = Err(DeviceError { path: device.path.clone(), problem });
    }
}

/// Leaves only the records of the `plain` versions on a device, unless it is cleared already.
fn clear(
    device: &OpenDevice,
    layout: &mut Layout,
    plain: &HashSet<Digest16>,
) -> Result<(), DeviceProblem> {
    if !layout.is_cleared() {
        tracing::info!(
            "overwriting what may be objects under SSE-KMS on the cache device {}, because \
             disk.encrypted is not set; the node serves when that is done",
            device.path.display()
        );
    }
    while !layout.is_cleared() {
        notify_systemd(&format!("EXTEND_TIMEOUT_USEC={}", CLEARING_STEP_TIME_MAX.as_micros()));
        clear_further(device, layout, &|block| plain.contains(&block.version))?;
    }
    Ok(())
}
