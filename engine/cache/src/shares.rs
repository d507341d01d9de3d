//! Shares: the operator's rules for dividing the cache. `nilas_shards::share` has their limits, which each shard applies
//! to its part of each tier. This module says which block belongs to which share.
//!
//! The tiers know blocks only by a digest, so each block carries the number of its share. It gets that number when it is
//! filled, and a hit never looks at it. After a restart or a change of the rules, `regroup` corrects the numbers.
//!
//! | Module | Job |
//! |---|---|
//! | this one | The handle that the control side and the shards have in common |
//! | `rules` | From an object's name to its share; no I/O |
//! | `local` | A shard's copy of the rules, and its work once a second |
//! | `regroup` | Moves cached blocks to their shares, and ends pins |

pub(crate) mod local;
pub(crate) mod regroup;
mod rules;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nilas_base::ShardId;
use nilas_service::settings::ShareRule;
use nilas_shards::share::{ShareId, ShareLimits, ShareUsage};
use serde::Serialize;

use crate::shard::Shard;
use rules::{Rules, Sources};

/// The shares of a node; clones refer to the same state.
#[derive(Clone, Default)]
pub struct Shares(Arc<Inner>);

#[derive(Default)]
struct Inner {
    /// No shard takes this lock, which is held while all tables are matched.
    sources: Mutex<Sources>,
    rules: Mutex<Arc<Rules>>,
    /// Counts the changes of `rules`.
    generation: AtomicU64,
    /// The shards that have regrouped their objects since the start, with all tables known.
    regrouped_shards: AtomicU16,
    usage: Mutex<BTreeMap<ShardId, Usage>>,
}

/// The use of the tiers for data.
#[derive(Clone, Default)]
struct Usage {
    memory: ShareUsage,
    disk: Option<ShareUsage>,
}

/// The shares and their use, as `/admin/shares` shows them.
#[derive(Debug, Serialize)]
pub struct ShareReport {
    shares: Vec<ShareRow>,
    pinned: Tiers<PinnedUse>,
    capacity_bytes: Tiers<u64>,
}

#[derive(Debug, Serialize)]
struct ShareRow {
    name: String,
    guaranteed_percent: f64,
    max_percent: f64,
    /// How many watched tables belong to it.
    tables: usize,
    #[serde(flatten)]
    tiers: Tiers<ShareUse>,
}

#[derive(Debug, Serialize)]
struct Tiers<T> {
    memory: T,
    disk: Option<T>,
}

#[derive(Debug, Serialize)]
struct ShareUse {
    used_bytes: u64,
    guaranteed_bytes: u64,
    max_bytes: u64,
}

#[derive(Debug, Serialize)]
struct PinnedUse {
    used_bytes: u64,
    max_bytes: u64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shares {
    /// Replaces the rules, which the configuration has checked. The shards take them within a second.
    pub fn set_rules(&self, rules: Vec<ShareRule>) {
        self.change(|sources| sources.set_rules(rules));
    }

    /// Replaces the watched tables: the name of each, and its folders as `bucket/path/`. Until they are `all` that the
    /// catalogs have, a restarted node cannot tell which data on its device is guaranteed.
    pub fn set_tables(&self, tables: Vec<(String, Vec<String>)>, all: bool) {
        self.change(|sources| sources.set_tables(tables, all));
    }

    fn change(&self, change: impl FnOnce(&mut Sources)) {
        let mut sources = lock(&self.0.sources);
        change(&mut sources);
        let rules = sources.resolve();
        if rules != *self.rules() {
            *lock(&self.0.rules) = Arc::new(rules);
            self.0.generation.fetch_add(1, Ordering::Release);
        }
    }

    fn rules(&self) -> Arc<Rules> {
        Arc::clone(&lock(&self.0.rules))
    }

    /// Makes a new shard follow these shares.
    pub fn start(&self, shard: &Shard) {
        local::start(shard, self.clone());
    }

    /// The use of the tiers for data, at most a second or two old.
    pub fn report(&self) -> ShareReport {
        let mut total = Usage::default();
        for shard in lock(&self.0.usage).values() {
            total.memory.add(&shard.memory);
            shard.disk.iter().for_each(|disk| total.disk.get_or_insert_default().add(disk));
        }
        let rules = self.rules();
        let limits = rules.limits();
        let row = |rule: &rules::Rule| ShareRow {
            name: rule.settings.name.clone(),
            guaranteed_percent: rule.settings.guaranteed_percent,
            max_percent: rule.settings.max_percent.unwrap_or(100.0),
            tables: rule.table_count,
            tiers: total.map(&limits, |tier, limits| ShareUse::of(rule.share, limits, tier)),
        };
        ShareReport {
            shares: rules.iter().map(row).collect(),
            pinned: total.map(&limits, |tier, limits| PinnedUse {
                used_bytes: tier.pinned_bytes,
                max_bytes: limits.pinned_bytes_max(tier.capacity_bytes),
            }),
            capacity_bytes: total.map(&limits, |tier, _| tier.capacity_bytes),
        }
    }
}

impl Usage {
    fn map<T>(
        &self,
        limits: &ShareLimits,
        of_tier: impl Fn(&ShareUsage, &ShareLimits) -> T,
    ) -> Tiers<T> {
        let disk = self.disk.as_ref().map(|disk| of_tier(disk, &limits.for_device()));
        Tiers { memory: of_tier(&self.memory, limits), disk }
    }
}

impl ShareUse {
    fn of(share: ShareId, limits: &ShareLimits, tier: &ShareUsage) -> ShareUse {
        ShareUse {
            used_bytes: tier.held.of(share),
            guaranteed_bytes: limits.guaranteed_bytes(share, tier.capacity_bytes),
            max_bytes: limits.max_bytes(share, tier.capacity_bytes).unwrap_or(tier.capacity_bytes),
        }
    }
}
