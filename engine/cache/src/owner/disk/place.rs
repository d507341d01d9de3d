//! Where a shard's areas lie on the node's cache devices.

use nilas_base::ShardId;
use nilas_shards::File;
use nilas_shards::area::DevicePools;
use nilas_shards::device::OpenDevice;
use nilas_shards::disk::{AreaKind, AreaPlace};

/// One shard's areas of one device. It has several of a kind if the device has grown.
#[derive(Clone, Debug)]
pub struct DeviceAreas {
    /// The device's name in the log.
    pub name: String,
    /// The device, which all shards share.
    pub file: File,
    /// For blocks of the data store; at least one.
    pub data: Vec<AreaPlace>,
    /// For blocks of the metadata store; at least one.
    pub metadata: Vec<AreaPlace>,
    /// For the journal.
    pub mappings: AreaPlace,
}

impl DeviceAreas {
    /// A shard's part of a pooled device. The places give only sizes; the shard's plan must have the same pools.
    pub fn pooled(name: String, file: File, pools: &DevicePools, shard: ShardId) -> DeviceAreas {
        let [data, metadata] = [AreaKind::Data, AreaKind::Metadata]
            .map(|kind| vec![pools.share(kind, shard.0).nominal_place()]);
        DeviceAreas { name, file, data, metadata, mappings: pools.layout().journal(shard.0).0 }
    }

    /// This device among the node's pooled ones.
    pub(crate) fn pools<'a>(&self, all: &'a [DevicePools]) -> Option<&'a DevicePools> {
        all.iter().find(|pools| pools.layout().superblock.device == self.mappings.device)
    }

    /// A shard's areas on a device that is not pooled.
    pub fn of(device: &OpenDevice, shard: ShardId) -> DeviceAreas {
        let layout = &device.superblock;
        let places = |kind| {
            let areas = (0..).zip(&layout.areas);
            let own = areas.filter(|(_, area)| area.kind == kind && area.shard == shard.0);
            own.filter_map(|(number, _)| layout.place_of(number)).collect()
        };
        let (data, metadata) = (places(AreaKind::Data), places(AreaKind::Metadata));
        let mappings = layout.place(AreaKind::Mappings, shard.0);
        DeviceAreas {
            name: device.path.display().to_string(),
            file: device.file.clone(),
            data,
            metadata,
            mappings: mappings.expect("a device is laid out with a journal for each shard"),
        }
    }

    /// One area of each kind on a device without a name.
    pub fn single(
        file: File,
        data: AreaPlace,
        metadata: AreaPlace,
        mappings: AreaPlace,
    ) -> DeviceAreas {
        DeviceAreas {
            name: String::new(),
            file,
            data: vec![data],
            metadata: vec![metadata],
            mappings,
        }
    }
}
