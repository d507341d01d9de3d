//! Builds a shard's two stores.
//! Each budget also pays for the store's tables, and for the tables and write buffers of its disk areas.

use std::io;

use nilas_base::ShardId;
use nilas_cache::owner::disk::{DeviceAreas, DiskBudget, StoreBudget};
use nilas_cache::settings::NodeSettings;
use nilas_cache::shard::Stores;
use nilas_shards::Reactor;
use nilas_shards::area::DevicePools;
use nilas_shards::device::OpenDevice;
use nilas_shards::disk::AreaPlace;
use nilas_shards::store::{INDEX_BYTES_FIXED, INDEX_BYTES_PER_SECTOR_MAX, Store, StoreConfig};

use super::{Budgets, Plan};

impl Plan {
    /// The same plan for a node with these pooled cache devices.
    #[must_use]
    pub fn with_pools(self, pools: Vec<DevicePools>) -> Plan {
        Plan { pools, ..self }
    }

    /// A shard's part of a cache device.
    pub(in crate::node) fn areas(&self, device: &OpenDevice, shard: ShardId) -> DeviceAreas {
        let name = device.path.display().to_string();
        match self.pools.iter().find(|it| it.layout().superblock.device == device.superblock.device)
        {
            Some(pools) => DeviceAreas::pooled(name, device.file.clone(), pools, shard),
            None => DeviceAreas::of(device, shard),
        }
    }

    /// The stores of a shard, and the memory for the tables of its areas on the cache device.
    pub(super) fn stores(
        &self,
        reactor: &Reactor,
        devices: &[DeviceAreas],
    ) -> io::Result<(Stores, (DiskBudget, DiskBudget))> {
        let Budgets { data_bytes, metadata_bytes, .. } = self.budgets;
        let NodeSettings { data_sector_bytes, metadata_sector_bytes, .. } = *self.settings;
        let data = devices.iter().flat_map(|device| &device.data);
        let data = self.store_budget("data", (data_bytes, data_sector_bytes), data)?;
        let metadata = devices.iter().flat_map(|device| &device.metadata);
        let metadata =
            self.store_budget("metadata", (metadata_bytes, metadata_sector_bytes), metadata)?;
        let mut stores = Stores {
            data: self.store(reactor, data.store_bytes, data_sector_bytes)?,
            metadata: self.store(reactor, metadata.store_bytes, metadata_sector_bytes)?,
        };
        stores.data.enable_packing();
        if !devices.is_empty() {
            stores.data.enable_write_leases(data.disk.buffer_bytes);
        }
        Ok((stores, (data.disk, metadata.disk)))
    }

    /// Divides a class's memory between its store and its areas, each of which needs a write buffer.
    fn store_budget<'a>(
        &self,
        class: &str,
        (budget_bytes, sector_bytes): (u64, u64),
        areas: impl Iterator<Item = &'a AreaPlace>,
    ) -> io::Result<StoreBudget> {
        let sizes: Vec<u64> = areas.map(|area| area.length).collect();
        let budget =
            StoreBudget::new(budget_bytes, &sizes, sector_bytes, self.budgets.mapping_bytes);
        // The configuration is validated for one area.
        if sizes.len() > 1 && budget.store_bytes < 2 * self.geometry.block_bytes {
            return Err(io::Error::other(format!(
                "cache.{class}_bytes is too small for the write buffers of {} disk areas per shard; \
                 raise it, or list fewer cache devices",
                sizes.len()
            )));
        }
        Ok(budget)
    }

    /// A store whose arena and tables together are within the budget.
    fn store(&self, reactor: &Reactor, budget_bytes: u64, sector_bytes: u64) -> io::Result<Store> {
        let tables_bytes = budget_bytes.saturating_sub(INDEX_BYTES_FIXED);
        let sectors = tables_bytes / (sector_bytes + INDEX_BYTES_PER_SECTOR_MAX);
        let config = StoreConfig {
            budget_bytes: sectors * sector_bytes,
            sector_bytes,
            block_bytes: self.geometry.block_bytes,
            leases_bytes_max: None,
            doorbell: reactor.doorbell(),
        };
        Store::new(config, self.eviction.build())
    }
}
