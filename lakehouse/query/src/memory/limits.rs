//! Decides which account must give way, and where an allocation finds room.
//! One step of a query, such as joining its batches, can need as much memory again as the query holds. So the largest
//! query is cancelled as soon as the process could not grant that. Only [`check`] may allocate.

use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::atomic::{AtomicIsize, AtomicU64};

use nilas_base::MIB;
use nilas_config::{QueryConfig, size_text};

use super::accounts::{self, BATCH_BYTES, NOBODY, Owner, Slot};
use super::system;
use crate::error::{ErrorKind, Result};

/// A query that holds no more than this is neither cancelled nor delayed.
const SMALL_QUERY_BYTES: isize = 4 << 20;
/// What each core may hold beyond the settings: a row group, batches in transit and function results.
const TRANSIT_BYTES_PER_CORE: u64 = 256 * MIB;
/// A plan has at least two partitions.
const CORES_MIN: usize = 2;
/// The share of the capacity above which large allocations go to files.
const CEILING_PERCENT: isize = 85;
/// The share of the capacity above which only small queries and the listener get memory.
const STALL_PERCENT: isize = 93;

/// What the system lets the process allocate.
static CAPACITY_BYTES: AtomicIsize = AtomicIsize::new(isize::MAX);
/// The size of the column cache, which shrinks as queries grow and so is no reason to cancel one.
static CACHED_BYTES: AtomicIsize = AtomicIsize::new(0);
static ONE_QUERY: Setting = Setting::new("query.query_memory_bytes");
static ALL_QUERIES: Setting = Setting::new("query.memory_bytes");

/// The values of [`Slot::exceeded`].
#[derive(Clone, Copy)]
enum Limit {
    OneQuery = 1,
    AllQueries,
    Process,
}

/// A limit of the memory pool, and the real memory that it allows.
struct Setting {
    name: &'static str,
    bytes: AtomicU64,
    real_bytes: AtomicIsize,
}

impl Setting {
    const fn new(name: &'static str) -> Self {
        Self { name, bytes: AtomicU64::new(0), real_bytes: AtomicIsize::new(isize::MAX) }
    }

    /// The pool itself grants twice its limit while operators spill.
    fn set(&self, bytes: u64, transit_bytes: u64) {
        self.bytes.store(bytes, Relaxed);
        let real_bytes = bytes.saturating_mul(2).saturating_add(transit_bytes);
        self.real_bytes.store(isize::try_from(real_bytes).unwrap_or(isize::MAX), Relaxed);
    }

    fn real_bytes(&self) -> isize {
        self.real_bytes.load(Relaxed)
    }

    fn describe(&self) -> String {
        let [setting, real] = [self.bytes.load(Relaxed), self.real_bytes() as u64].map(size_text);
        format!("{} ({setting}, and {real} with temporary values)", self.name)
    }
}

/// Takes the limits from the settings and from the system.
pub(crate) fn configure(config: &QueryConfig) {
    let cores = std::thread::available_parallelism().map_or(1, usize::from).max(CORES_MIN);
    let transit_bytes = cores as u64 * TRANSIT_BYTES_PER_CORE;
    ONE_QUERY.set(config.query_memory_bytes, transit_bytes);
    ALL_QUERIES.set(config.memory_bytes, transit_bytes);
    refresh();
}

/// Reads the system's limits again, since they and the process's overhead change while it runs.
pub(crate) fn refresh() {
    let capacity_bytes = system::tightest_limit().capacity_bytes;
    CAPACITY_BYTES.store(isize::try_from(capacity_bytes).unwrap_or(isize::MAX), Relaxed);
    enforce(NOBODY, 0);
}

/// Whether losing `bytes` for good would leave too little for other queries.
pub(crate) fn is_low(bytes: isize) -> bool {
    bytes > share(CEILING_PERCENT) / 4
}

/// Records a change in the size of the column cache.
pub(crate) fn count_cached(bytes: isize) {
    CACHED_BYTES.fetch_add(bytes, Relaxed);
}

/// How large the column cache may be now. It leaves room for everything else to double. A query is cancelled at half of
/// the ceiling, so with a third it fits even before the cache has shrunk.
pub(crate) fn cache_room_bytes() -> usize {
    let ceiling = share(CEILING_PERCENT);
    let other_bytes = (accounts::total_bytes() - CACHED_BYTES.load(Relaxed)).max(0);
    (ceiling - other_bytes.saturating_mul(2)).clamp(0, ceiling / 3).cast_unsigned()
}

fn share(percent: isize) -> isize {
    CAPACITY_BYTES.load(Relaxed) / 100 * percent
}

pub(super) fn check(owner: Owner) -> Result<()> {
    let problem = match accounts::slot(owner).map_or(0, |slot| slot.exceeded.load(Relaxed)) {
        0 => return Ok(()),
        limit if limit == Limit::OneQuery as u8 => {
            format!("the query needs more memory than {}", ONE_QUERY.describe())
        }
        limit if limit == Limit::AllQueries as u8 => format!(
            "the running queries need more memory than {}, and this is the largest",
            ALL_QUERIES.describe()
        ),
        _ => {
            let limit = system::tightest_limit();
            let size = size_text(limit.bytes / MIB * MIB);
            let name = limit.name;
            format!("the process is close to {name} ({size}), and this is its largest query")
        }
    };
    Err(ErrorKind::LimitExceeded.error(format!(
        "{problem}; raise the limit, or run the query on Trino or Spark (see `nilas connect`)"
    )))
}

/// Where an allocation may go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Room {
    Memory,
    File,
    None,
}

/// Decides on an allocation, and counts it if it may go to memory.
pub(super) fn admit(owner: Owner, bytes: isize) -> Room {
    if accounts::count_locally(owner, bytes) {
        return Room::Memory;
    }
    if owner == NOBODY {
        accounts::count(owner, bytes);
        return Room::Memory;
    }
    let pending_bytes = accounts::settle();
    enforce(owner, bytes);
    let held_bytes = accounts::slot(owner).map_or(0, |slot| slot.bytes.load(Relaxed));
    let is_large = bytes >= BATCH_BYTES;
    let total_max = match held_bytes.saturating_add(bytes) <= SMALL_QUERY_BYTES {
        true => isize::MAX,
        false => share(if is_large { CEILING_PERCENT } else { STALL_PERCENT }),
    };
    if accounts::total_bytes().saturating_add(bytes) <= total_max {
        if accounts::count(owner, bytes) <= total_max {
            return Room::Memory;
        }
        // Another thread has taken the room.
        accounts::count(owner, -bytes);
    }
    if is_large && accounts::total_bytes() <= share(STALL_PERCENT) {
        Room::File
    } else if accounts::total_bytes() <= share(100)
        && accounts::overdraw(owner, bytes.saturating_add(pending_bytes.max(0)))
    {
        accounts::count(owner, bytes);
        Room::Memory
    } else {
        Room::None
    }
}

/// Marks the accounts that exceed a limit, supposing that `owner` allocates `wanted_bytes`.
pub(super) fn enforce(owner: Owner, wanted_bytes: isize) {
    let (total_before, ceiling) = (accounts::total_bytes(), share(CEILING_PERCENT));
    let harmless_bytes = (ceiling / 2).min(ONE_QUERY.real_bytes()).min(ALL_QUERIES.real_bytes());
    if total_before.saturating_add(wanted_bytes) <= harmless_bytes {
        return;
    }
    let asking = accounts::slot(owner);
    let (mut running_bytes, mut owned_bytes, mut largest) = (0_isize, 0, None);
    for slot in accounts::open_slots() {
        let mut bytes = slot.bytes.load(Acquire);
        owned_bytes += bytes;
        if asking.is_some_and(|asking| std::ptr::eq(asking, slot)) {
            bytes = bytes.saturating_add(wanted_bytes);
        }
        if bytes > ONE_QUERY.real_bytes() {
            mark(slot, Limit::OneQuery);
        }
        // The memory of a cancelled query is about to be freed, so it is no reason to cancel another.
        if slot.exceeded.load(Relaxed) == 0 {
            running_bytes = running_bytes.saturating_add(bytes);
            if bytes > largest.map_or(SMALL_QUERY_BYTES, |(_, most)| most) {
                largest = Some((slot, bytes));
            }
        }
    }
    let Some((slot, bytes)) = largest else { return };
    let unowned_bytes = total_before.min(accounts::total_bytes()) - owned_bytes;
    let unowned_bytes = (unowned_bytes - CACHED_BYTES.load(Relaxed)).max(0);
    if running_bytes > ALL_QUERIES.real_bytes() {
        mark(slot, Limit::AllQueries);
    } else if running_bytes.saturating_add(unowned_bytes).saturating_add(bytes) > ceiling {
        mark(slot, Limit::Process);
    }
}

/// The system has refused `wanted_bytes` below the ceiling, as it may when the address space is fragmented.
pub(super) fn refused(owner: Owner, wanted_bytes: isize) {
    let asking = accounts::slot(owner).map(|slot| (slot, wanted_bytes));
    let sizes = accounts::open_slots().map(|slot| (slot, 0)).chain(asking);
    let sizes = sizes.map(|(slot, more)| (slot, slot.bytes.load(Relaxed).saturating_add(more)));
    if let Some((slot, bytes)) = sizes.max_by_key(|(_, bytes)| *bytes)
        && bytes > SMALL_QUERY_BYTES
    {
        mark(slot, Limit::Process);
    }
}

/// Cancels an account for which there is no room at all.
pub(super) fn give_up(slot: &Slot) {
    mark(slot, Limit::Process);
}

/// The first reason stays.
fn mark(slot: &Slot, limit: Limit) {
    let _ = slot.exceeded.compare_exchange(0, limit as u8, Relaxed, Relaxed);
}
