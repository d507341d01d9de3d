//! The node's cache devices. They are opened before the shards start, watched on the control runtime, and stay locked
//! until the node has gone.

use nilas_cache::owner::disk::{self, DevicePlace};
use nilas_config::Config;
use nilas_shards::device::OpenDevice;

use super::{Node, StartError};
use crate::startup;

impl Node {
    /// Its first cache device, if it has one.
    pub fn device(&self) -> Option<&OpenDevice> {
        self.devices.first()
    }

    /// The cache devices that it could open.
    pub fn devices(&self) -> &[OpenDevice] {
        &self.devices
    }

    pub(super) fn open_devices(&mut self, config: &Config) -> Result<(), StartError> {
        let (devices, statuses) = startup::open_cache_devices(config)?;
        self.metrics.set_devices(statuses);
        if !devices.is_empty() {
            let places = devices.iter().map(DevicePlace::of).collect();
            self.control().spawn(disk::watch(self.metrics.clone(), places));
        }
        self.devices = devices;
        Ok(())
    }
}
