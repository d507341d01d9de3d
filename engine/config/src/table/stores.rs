//! `[cache]`, `[disk]` and `[[share]]`: the cache's budgets and policies.

use std::path::PathBuf;
use std::time::Duration;

use nilas_base::{Glob, KIB, MIB};
use nilas_service::access::TableChecks;
use nilas_service::settings::{ShareRule, WriteAllocate};
use nilas_shards::admission::AdmissionKind;
use nilas_shards::area::AreaPolicies;
use nilas_shards::carry_over::CarryOverKind;
use nilas_shards::eviction::EvictionKind;

use super::{BUDGET, DAY, Kind, TIMEOUT, key};
use crate::item::Item;
use crate::typed::Choice;
use crate::{DiskDevice, Settings};

/// Long enough for the ranges that follow the opening of a file.
const PINNED_TIME: Duration = Duration::from_secs(5);

section! {
    /// Budgets are for the whole node; each shard gets an equal share.
    #[derive(Clone, Debug)]
    struct CacheConfig from cache(settings: &Settings) {
        data_bytes: u64 = key(BUDGET, Some("1GiB"),
            "Memory for object data, across all shards. The default grows with the node.").or_percentage();
        metadata_bytes: u64 = key(BUDGET, Some("256MiB"),
            "Memory for table metadata and footers, across all shards. Data never evicts them. The default grows with the node.")
            .or_percentage();
        mapping_bytes: u64 = key(Kind::Size { min: 64 * KIB, max: 1 << 50 }, Some("128MiB"),
            "Memory for each object's version, headers and checksums, across all shards. The default grows with the node.")
            .or_percentage();
        block_bytes: u64 = key(Kind::PowerOfTwoSize { min: MIB, max: 8 * MIB }, Some("2MiB"),
            "Size of a cache block. Changing it empties the disk cache.");
        eviction: EvictionKind = key(Kind::Choice(EvictionKind::NAMES), Some(EvictionKind::DEFAULT.name()),
            "The eviction policy of the memory cache.");
        mutable_ttl: Duration = key(Kind::Duration { min_ns: 0, max_ns: DAY }, Some("0s"),
            "How long a mutable object is served without revalidation at the origin. 0s: always revalidate. If it is not set, \
             a range whose If-Match names the cached version is served for 5 s.");
        authorisation_ttl: Duration = key(Kind::Duration { min_ns: 0, max_ns: DAY }, Some("5m"),
            "How long the origin's permission for a client's own identity to read an immutable object is cached, and how long a \
             file that is immutable only by its name is served without confirmation.");
        table_checks: TableChecks = key(TableChecks::KIND, Some("none"),
            "For which keys the origin's permission for one file of a table stands for the others. vended: those that a \
             catalog vended for that table through the proxy. all: every key. none: each object is checked. The other two ignore rules for single files and partitions.");
        ambiguous_write_hold: Duration = key(TIMEOUT, Some("15m"),
            "How long every read of a key goes to the origin after a write with an unknown outcome, which may still \
             complete.");
        stale_if_error: Duration = key(Kind::Duration { min_ns: 0, max_ns: DAY }, Some("0s"),
            "How long after cache.mutable_ttl a mutable object is still served while the origin is failing. 0s: never.");
        write_allocate: WriteAllocate = key(WriteAllocate::KIND, Some("metadata"),
            "Which uploads are cached as they pass through the node: none, Iceberg metadata, or all. If it is not set, \
             Iceberg metadata and data files are: Parquet, ORC, Avro and Puffin files, and all keys under a `data/` folder.")
            .different_when_unset();
        prefetch: bool = key(Kind::Boolean, Some("true"),
            "Whether the node reads ahead of Parquet scans and block devices.");
        immutable_globs: Vec<Glob> = key(Kind::Globs, Some(""),
            "Patterns of bucket/key for objects that never change, in addition to recognised table files. `*` stops at \
             a slash; `lake/raw/**` also matches nested keys.");
    }
    computed {
        /// How long a range whose `If-Match` names the cached version is served without revalidation.
        pinned_time: Duration = match settings.is_set(cache::mutable_ttl) {
            true => Duration::ZERO,
            false => PINNED_TIME.min(settings.read(cache::authorisation_ttl)),
        };
        write_allocate_is_default: bool = !settings.is_set(cache::write_allocate);
    }
}

impl CacheConfig {
    /// Whether uploaded data files are cached as well as metadata.
    pub fn caches_written_data_files(&self) -> bool {
        self.write_allocate == WriteAllocate::Metadata && self.write_allocate_is_default
    }
}

section! {
    /// Budgets are for each device, and for all shards together.
    #[derive(Clone, Debug)]
    struct DiskConfig from disk(settings: &Settings) {
        path = key(Kind::Path, None,
            "The cache device: a block device, or a directory in which the file nilas.cache is created. Without it and \
             disk.devices, the cache is in memory only.");
        devices = key(Kind::Devices, Some(""),
            "Several cache devices, instead of disk.path or in addition to it; at most 16. A size after a path replaces \
             disk.data_bytes for that device. The node runs without a device that fails.");
        data_bytes: u64 = key(BUDGET, Some("10GiB"),
            "Disk space for object data on each device, across all shards. Raising it keeps the cache. Lowering a disk \
             size, or changing cache.block_bytes, may reformat the device.");
        metadata_bytes: u64 = key(BUDGET, Some("1GiB"),
            "Disk space for table metadata and footers on each device, across all shards.");
        mapping_bytes: u64 = key(BUDGET, Some("256MiB"),
            "Disk space for the versions, headers and checksums of immutable objects, across all shards. Each device has a \
             copy.");
        encrypted: bool = key(Kind::Boolean, Some("false"),
            "States that all cache devices are on encrypted storage; the node itself does not encrypt. Otherwise objects \
             under SSE-KMS are cached only in memory.");
        admission = key(Kind::Choice(AdmissionKind::NAMES), Some(AreaPolicies::DEFAULT.admission.name()),
            "Which data is written once the device is full. second-touch: data that was recently fetched from the origin \
             before, and a limited amount of new data on trial. Table metadata, footers and protected data, such as warmed \
             files, are always written.");
        carry_over = key(Kind::Choice(CarryOverKind::NAMES), Some(AreaPolicies::DEFAULT.carry_over.name()),
            "Which data is retained when the oldest segment is reclaimed. never: none. touched: data that was read, the \
             longer the more often. frequent: data read more than once recently.");
        register: bool = key(Kind::Boolean, Some("true"),
            "Whether the devices, and up to 4 MiB of memory per shard for small reads, are registered with io_uring.");
        poll: bool = key(Kind::Boolean, Some("true"),
            "Whether a shard polls for its reads instead of sleeping, on drives that have poll queues.");
    }
    computed {
        /// `disk.path` and `disk.devices`. Empty if the cache is in memory only.
        devices: Vec<DiskDevice> = devices(settings);
        policies: AreaPolicies = AreaPolicies {
            admission: settings.read(disk::admission),
            carry_over: settings.read(disk::carry_over),
        };
    }
}

fn devices(settings: &Settings) -> Vec<DiskDevice> {
    let first = settings.read::<Option<PathBuf>>(disk::path);
    let first = first.map(|path| DiskDevice { path, data_bytes: None });
    first.into_iter().chain(settings.read::<Vec<DiskDevice>>(disk::devices)).collect()
}

section! {
    share(item: &Item<'_>) -> ShareRule {
        name: String = key(Kind::Text, None,
            "The name of the share, which /admin/shares shows. An object belongs to the first share that matches it.");
        tables: Vec<Glob> = key(Kind::Globs, Some(""),
            "Tables that belong to the share, as patterns of catalog.namespace.table.");
        objects: Vec<Glob> = key(Kind::Globs, Some(""),
            "Objects that belong to the share, as patterns of bucket/key. They need no catalog.");
        guaranteed_percent: f64 = key(Kind::Decimal { max: 100 }, Some("0"),
            "The percentage of the memory and of the device within which other data cannot evict the share's. Others use \
             what the share does not.");
        max_percent = key(Kind::Decimal { max: 100 }, Some("100"),
            "The largest percentage of the memory and of the device that the share's data may take.");
    }
    computed {
        max_percent = Some(item.read::<f64>(share::max_percent)).filter(|percent| *percent < 100.0);
    }
}
