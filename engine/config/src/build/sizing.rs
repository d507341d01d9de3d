//! Defaults that grow with the machine. The table's defaults suit a few cores; `derive` raises those that are unset,
//! by the number of shards and the data budget. It never lowers one, and never changes a configured value.
//!
//! Memory budgets grow only into memory that the configuration leaves free. Disk budgets never grow, because a
//! smaller one on the next machine would reformat the device.

use nilas_base::{KIB, MIB};
use nilas_shards::device::{SHARDS_MAX, area_budget_min};

use crate::item::Item;
use crate::key::{CATALOGS, WAL_STREAMS};
use crate::table::{
    block, cache, catalog, disk, heat, limits, origin, server, tables, tls, write_back,
};
use crate::validate::{Stores, budget_min, disk_budgets};
use crate::{ConfigWarning, KeyIndex, SettingId, Settings, Source, Value, size_text};

/// Shards of `auto`, whatever the machine.
const SHARDS_AUTO_MAX: u16 = 1024;
/// The same if the estimate of memory does not show that they fit.
const SHARDS_UNCHECKED_MAX: u16 = 256;
/// From this many cores on, `auto` leaves one to the control threads.
const CORES_WITH_SPARE_MIN: u16 = 4;
/// Defaults leave one part in so many of the memory to the kernel and to other processes.
const UNUSED_DIVISOR: u64 = 10;

// These round up what the memory check at startup counts, so that a grown default does not fail it.
const NODE_OVERHEAD_BYTES: u64 = 768 * MIB;
const SHARD_OVERHEAD_BYTES: u64 = 48 * MIB;
const CONNECTION_BYTES: u64 = 28 * KIB;
const TLS_CONNECTION_BYTES: u64 = 104 * KIB;
const CLIENT_CHAIN_BYTES: u64 = 68 * KIB;
const WAL_STREAM_BYTES: u64 = 192 * MIB;

/// One of the four memory budgets. If it is configured, both sizes are that value.
struct Budget {
    key: KeyIndex,
    /// Without this much, the shards cannot run.
    needed_bytes: u64,
    wanted_bytes: u64,
}

/// Raises the unset limits for a machine. If its memory is unknown, the budgets grow only as far as they must.
pub(crate) fn derive(settings: &mut Settings, cores: usize, memory_bytes: Option<u64>) {
    let (cache, disk) = (cache(settings), disk(settings));
    let stores = Stores::new(&cache, &disk);
    let usable_bytes = memory_bytes.map_or(0, |bytes| bytes - bytes / UNUSED_DIVISOR);
    let spare_bytes = |shards| {
        let needed: u64 = budgets(settings, stores, shards).iter().map(|it| it.needed_bytes).sum();
        usable_bytes.checked_sub(needed + other_bytes(settings, shards))
    };
    let (shards, shards_auto_max) = match configured_shards(settings) {
        Some(shards) => (shards, None),
        None => {
            let allowed = most(shards_for(cores), |shards| can_grow_for(settings, stores, shards));
            let shards = most(allowed, |it| spare_bytes(it).is_some() || fits_as_is(stores, it));
            (shards, (shards < allowed).then_some(shards))
        }
    };
    let spare_bytes = spare_bytes(shards).unwrap_or(0);
    let budgets = budgets(settings, stores, shards);
    settings.shards_auto_max = shards_auto_max;
    let growth_bytes: u64 = budgets.iter().map(|it| it.wanted_bytes - it.needed_bytes).sum();
    let granted = (spare_bytes as f64 / growth_bytes.max(1) as f64).min(1.0);
    for Budget { key, needed_bytes, wanted_bytes } in budgets {
        let more_bytes = ((wanted_bytes - needed_bytes) as f64 * granted) as u64 / MIB * MIB;
        raise(settings, key, needed_bytes + more_bytes);
    }
    let shards = u64::from(shards);
    raise(settings, origin::in_flight_requests_max, 64 * shards);
    raise(settings, tables::requests_max, 16 * shards.saturating_sub(2));
    raise(settings, tables::bytes_per_second, 64 * MIB * shards);
}

/// Whether every budget that is too small for so many shards is an unset memory budget.
fn can_grow_for(settings: &Settings, stores: Stores<'_>, shards: u16) -> bool {
    let mut shortages = stores.shortages(shards).into_iter();
    shortages.all(|(key, _)| {
        matches!(key, cache::data_bytes | cache::metadata_bytes) && !settings.is_set(key)
    })
}

/// Whether so many shards need neither a larger budget nor a pooled device. The estimate of memory is cautious, so it
/// limits only counts beyond these: a tight configuration keeps its shards, and the check at startup judges it.
fn fits_as_is(stores: Stores<'_>, shards: u16) -> bool {
    let has_own_areas = stores.disk.into_iter().flat_map(disk_budgets).all(|(_, kind, bytes)| {
        shards <= SHARDS_MAX && bytes >= area_budget_min(kind, shards, stores.cache.block_bytes)
    });
    shards <= SHARDS_UNCHECKED_MAX && has_own_areas && stores.shortages(shards).is_empty()
}

fn budgets(settings: &Settings, stores: Stores<'_>, shards: u16) -> [Budget; 4] {
    let (shards, data_bytes) = (u64::from(shards), stores.cache.data_bytes);
    let store_bytes_min = budget_min(stores.cache, shards, stores.disk.is_some());
    [
        (cache::data_bytes, store_bytes_min, 64 * MIB * shards),
        (cache::metadata_bytes, store_bytes_min, (32 * MIB * shards).max(data_bytes / 32)),
        (cache::mapping_bytes, 0, (4 * MIB * shards).max(data_bytes / 64)),
        (limits::buffer_bytes, 0, 32 * MIB * shards),
    ]
    .map(|(key, needed, wanted)| {
        let bytes: u64 = settings.read(key);
        let (needed, wanted) = if settings.is_set(key) { (0, 0) } else { (needed, wanted) };
        let needed_bytes = bytes.max(needed);
        Budget { key, needed_bytes, wanted_bytes: needed_bytes.max(wanted) }
    })
}

/// An estimate of the most that the node takes beside the four budgets.
fn other_bytes(settings: &Settings, shards: u16) -> u64 {
    let number = |key| settings.read::<u64>(key);
    let connections = number(limits::connections_per_shard_max);
    let mut shard_bytes = SHARD_OVERHEAD_BYTES + connections * CONNECTION_BYTES;
    if settings.is_set(tls::certificate) {
        shard_bytes += number(tls::buffer_bytes_per_shard) + connections * TLS_CONNECTION_BYTES;
    }
    if settings.is_set(tls::client_ca_bundle) {
        shard_bytes += connections * CLIENT_CHAIN_BYTES;
    }
    let mut bytes = NODE_OVERHEAD_BYTES + shard_bytes * u64::from(shards);
    if settings.items(CATALOGS) > 0 {
        bytes += number(tables::memory_bytes) + number(tables::footer_bytes);
        bytes += number(heat::memory_bytes);
    }
    for item in Item::all(settings, CATALOGS).filter(|item| item.is_set(catalog::proxy_listen)) {
        bytes += item.read::<u64>(catalog::proxy_memory_bytes);
    }
    bytes += settings.items(WAL_STREAMS) as u64 * WAL_STREAM_BYTES;
    if settings.is_set(write_back::bytes) {
        bytes += number(write_back::bytes) / 1000 + number(block::dirty_bytes);
    }
    bytes
}

fn raise(settings: &mut Settings, key: KeyIndex, least: u64) {
    let id = SettingId::of(key);
    let value = match settings.get(id).map(|it| (&it.source, &it.value)) {
        Some((Source::Default, Value::Size(bytes))) => Value::Size(least.max(*bytes)),
        Some((Source::Default, Value::Count(count))) => Value::Count(least.max(*count)),
        _ => return,
    };
    settings.set(id, value, Source::Default);
}

/// The shards that use all of so many cores.
fn shards_for(cores: usize) -> u16 {
    let cores = u16::try_from(cores).unwrap_or(u16::MAX);
    (cores - u16::from(cores >= CORES_WITH_SPARE_MIN)).clamp(1, SHARDS_AUTO_MAX)
}

/// The largest count up to `shards_max` that fits, and at least one.
fn most(shards_max: u16, fits: impl Fn(u16) -> bool) -> u16 {
    (2..=shards_max).rev().find(|shards| fits(*shards)).unwrap_or(1)
}

/// `server.shards`, unless it is `auto`.
pub(crate) fn configured_shards(settings: &Settings) -> Option<u16> {
    let Value::Count(count) = settings.value(server::shards)? else { return None };
    Some(u16::try_from(*count).expect("the table bounds it"))
}

pub(super) fn shard_count(settings: &Settings, stores: Stores<'_>, cores: usize) -> u16 {
    configured_shards(settings).unwrap_or_else(|| shard_count_auto(settings, stores, cores))
}

/// The shards of `auto`: as many as the cores, the memory and the budgets allow.
fn shard_count_auto(settings: &Settings, stores: Stores<'_>, cores: usize) -> u16 {
    let shards_max = settings.shards_auto_max.unwrap_or(shards_for(cores));
    most(shards_max, |shards| stores.shortages(shards).is_empty())
}

/// Says what keeps `auto` from using all cores.
pub(super) fn unused_cores(
    settings: &Settings,
    stores: Stores<'_>,
    cores: usize,
) -> Option<ConfigWarning> {
    let (shards, wanted) = (shard_count_auto(settings, stores, cores), shards_for(cores));
    if shards == wanted || configured_shards(settings).is_some() {
        return None;
    }
    let advice = |(key, least)| format!("{key} to {}", size_text(least));
    let raises: Vec<String> = stores.shortages(wanted).into_iter().map(advice).collect();
    let (cause, cure) = if settings.shards_auto_max.is_some() {
        let cure = "lower cache.data_bytes or limits.connections_per_shard_max, add memory";
        ("the memory is", cure.to_owned())
    } else {
        ("the budgets are", format!("raise {}", raises.join(" and ")))
    };
    Some(ConfigWarning {
        problem: format!(
            "server.shards = \"auto\" uses only {shards} of {cores} cores, because {cause} too small for \
             {wanted} shards"
        ),
        cure: format!("{cure}, or set server.shards = {shards}"),
    })
}

#[cfg(test)]
mod tests;
