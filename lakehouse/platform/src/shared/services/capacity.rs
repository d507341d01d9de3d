//! Keeps the sum of all reservations on this machine within `platform.memory_max` and `platform.cpu_max`.
//!
//! Whatever fits goes first. In a strict queue, a large run that waits for a container to end would hold back the small
//! database that the container is waiting for.
//!
//! Runs and replicas keep room for their sleeping databases for as long as they exist, or other work would keep those
//! from waking. They do so in every process, since any can become the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Add, Sub};
use std::sync::Arc;

use nilas_config::{PlatformConfig, size_text};
use tokio::sync::watch;

use crate::shared::Context;
use crate::shared::record::{Placement, Record};

/// For the log of a run or replica.
pub(crate) const WAITING_FOR_ROOM: &str =
    "waiting for room within platform.memory_max and platform.cpu_max";

/// An amount of memory and CPU.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Resources {
    pub memory_bytes: u64,
    pub millicores: u64,
}

impl Resources {
    /// `cpu` is in cores.
    pub(crate) fn new(memory_bytes: u64, cpu: f64) -> Resources {
        Resources { memory_bytes, millicores: (cpu * 1000.0).round() as u64 }
    }

    /// The record's ceilings.
    pub(crate) fn of(record: &Record) -> Resources {
        Resources::new(record.memory_bytes, record.cpu)
    }

    pub(crate) fn cpu(self) -> f64 {
        self.millicores as f64 / 1000.0
    }

    pub(crate) fn fits_in(self, limit: Resources) -> bool {
        self.memory_bytes <= limit.memory_bytes && self.millicores <= limit.millicores
    }
}

impl Add for Resources {
    type Output = Resources;

    fn add(self, other: Resources) -> Resources {
        Resources {
            memory_bytes: self.memory_bytes + other.memory_bytes,
            millicores: self.millicores + other.millicores,
        }
    }
}

/// Stops at zero.
impl Sub for Resources {
    type Output = Resources;

    fn sub(self, other: Resources) -> Resources {
        Resources {
            memory_bytes: self.memory_bytes.saturating_sub(other.memory_bytes),
            millicores: self.millicores.saturating_sub(other.millicores),
        }
    }
}

/// What a run, replica or database needs to start.
#[derive(Clone)]
pub(crate) struct Demand {
    /// That of its deployment or database.
    name: String,
    amount: Resources,
    /// Its ID, if it is a database.
    database: Option<String>,
    /// The databases in its grants that run locally, by ID.
    granted: BTreeMap<String, Resources>,
}

impl Demand {
    /// Fails if the record would not fit even alone.
    pub(crate) fn of(context: &Context, record: &Record) -> Result<Demand, String> {
        let id_of = |record: &Record| record.database.as_ref().map(|it| it.id.clone());
        context.capacity.check(Resources::of(record))?;
        let revisions =
            record.grants.databases.iter().filter_map(|name| context.services.revision(name));
        let granted = revisions
            .filter(|it| it.record.placement == Placement::Local)
            .filter_map(|it| Some((id_of(&it.record)?, Resources::of(&it.record))))
            .collect();
        Ok(Demand {
            name: record.name.clone(),
            amount: Resources::of(record),
            database: id_of(record),
            granted,
        })
    }
}

#[derive(Default)]
struct Reserved {
    sum: Resources,
    /// The IDs of the databases that `sum` includes.
    databases: BTreeSet<String>,
    /// The demands that have databases in their grants, by the number of their reservation.
    clients: BTreeMap<u64, Demand>,
    last_number: u64,
}

/// The allocation of this process. Clones share it.
#[derive(Clone)]
pub(crate) struct Capacity {
    limit: Resources,
    reserved: Arc<watch::Sender<Reserved>>,
}

impl Capacity {
    pub(crate) fn new(settings: &PlatformConfig) -> Capacity {
        let memory_bytes = settings.memory_max.unwrap_or(u64::MAX);
        let limit = Resources::new(memory_bytes, settings.cpu_max.unwrap_or(f64::INFINITY));
        Capacity { limit, reserved: Arc::default() }
    }

    /// Fails if `wanted` would not fit even alone.
    pub(crate) fn check(&self, wanted: Resources) -> Result<(), String> {
        let limit = self.limit;
        let (key, wanted, limit) = if wanted.memory_bytes > limit.memory_bytes {
            ("memory", size_text(wanted.memory_bytes), size_text(limit.memory_bytes))
        } else if wanted.millicores > limit.millicores {
            ("cpu", wanted.cpu().to_string(), limit.cpu().to_string())
        } else {
            return Ok(());
        };
        Err(format!(
            "{key} is {wanted}, but platform.{key}_max is {limit}; lower the first or raise the second"
        ))
    }

    /// How much must be freed before the demand fits, apart from the room that its own deployment keeps for databases.
    pub(crate) fn shortfall(&self, demand: &Demand) -> Resources {
        let reserved = self.reserved.borrow();
        let others = reserved.clients.values().filter(|it| it.name != demand.name);
        reserved.sum + self.room_for(demand, &reserved, others) - self.limit
    }

    /// Waits until there is room. It can be cancelled safely.
    pub(crate) async fn reserve(&self, demand: &Demand) -> Reservation {
        let mut changes = self.reserved.subscribe();
        loop {
            if let Some(reservation) = self.try_reserve(demand) {
                return reservation;
            }
            let _ = changes.changed().await;
        }
    }

    pub(crate) fn try_reserve(&self, demand: &Demand) -> Option<Reservation> {
        let mut number = 0;
        let has_room = self.reserved.send_if_modified(|reserved| {
            let room = self.room_for(demand, reserved, reserved.clients.values());
            let fits = (reserved.sum + room).fits_in(self.limit);
            if fits {
                reserved.sum = reserved.sum + demand.amount;
                reserved.databases.extend(demand.database.clone());
                reserved.last_number += 1;
                number = reserved.last_number;
                if !demand.granted.is_empty() {
                    reserved.clients.insert(number, demand.clone());
                }
            }
            fits
        });
        has_room.then(|| Reservation {
            capacity: self.clone(),
            number,
            amount: demand.amount,
            database: demand.database.clone(),
        })
    }

    /// Changes the room that is kept for a database.
    pub(crate) fn resize_database(&self, id: &str, amount: Resources) {
        self.reserved.send_modify(|reserved| {
            for kept in reserved.clients.values_mut().filter_map(|it| it.granted.get_mut(id)) {
                *kept = amount;
            }
        });
    }

    /// The demand's amount, and that of the sleeping databases which it or the `clients` may use. Those that would not
    /// fit beside their client even in an empty allocation are left out, since it may use them one after another.
    fn room_for<'a>(
        &self,
        demand: &'a Demand,
        reserved: &Reserved,
        clients: impl Iterator<Item = &'a Demand>,
    ) -> Resources {
        let mut kept = BTreeMap::new();
        for client in clients.chain([demand]) {
            if demand.database.as_ref().is_some_and(|id| client.granted.contains_key(id)) {
                // This is what the room was kept for.
                return demand.amount;
            }
            let mut together = client.amount;
            for (id, &amount) in &client.granted {
                if (together + amount).fits_in(self.limit) {
                    together = together + amount;
                    kept.insert(id, amount);
                }
            }
        }
        kept.retain(|id, _| !reserved.databases.contains(*id));
        kept.into_values().fold(demand.amount, Add::add)
    }
}

/// A share of the allocation, until it is dropped.
pub(crate) struct Reservation {
    capacity: Capacity,
    number: u64,
    amount: Resources,
    database: Option<String>,
}

impl Reservation {
    /// Follows an instance's use. This can exceed the allocation, since the memory is in use already. Nothing else
    /// starts until the sum fits again.
    pub(crate) fn set(&mut self, amount: Resources) {
        let old = std::mem::replace(&mut self.amount, amount);
        self.capacity.reserved.send_modify(|reserved| reserved.sum = reserved.sum - old + amount);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.capacity.reserved.send_modify(|reserved| {
            reserved.sum = reserved.sum - self.amount;
            reserved.clients.remove(&self.number);
            if let Some(id) = &self.database {
                reserved.databases.remove(id);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn demand(memory_bytes: u64, cpu: f64) -> Demand {
        Demand {
            name: String::new(),
            amount: Resources::new(memory_bytes, cpu),
            database: None,
            granted: BTreeMap::new(),
        }
    }

    #[test]
    fn work_waits_until_both_resources_have_room_and_smaller_work_passes_it() {
        let capacity = Capacity { limit: Resources::new(100, 0.3), reserved: Arc::default() };
        let mut first = capacity.try_reserve(&demand(60, 0.1)).unwrap();
        let half = demand(50, 0.1);
        let mut large = Box::pin(capacity.reserve(&half));
        assert!(large.as_mut().now_or_never().is_none());
        let small = capacity.try_reserve(&demand(10, 0.2)).unwrap();
        first.set(Resources::new(10, 0.1));
        assert!(large.as_mut().now_or_never().is_none());
        drop(small);
        assert!(large.now_or_never().is_some());
        first.set(Resources::new(120, 0.1));
        assert!(capacity.try_reserve(&demand(1, 0.0)).is_none());
        drop(first);
        assert!(capacity.try_reserve(&demand(100, 0.3)).is_some());
    }

    #[test]
    fn other_work_cannot_take_the_room_of_a_database_while_its_client_runs() {
        let capacity = Capacity { limit: Resources::new(100, 1.0), reserved: Arc::default() };
        let database = |id: &str| Demand { database: Some(id.into()), ..demand(40, 0.0) };
        let granted = [("a".into(), database("a").amount)].into();
        let client = capacity.try_reserve(&Demand { granted, ..demand(30, 0.0) }).unwrap();
        for _sleep in 0..2 {
            assert!(capacity.try_reserve(&demand(31, 0.0)).is_none());
            assert!(capacity.try_reserve(&database("b")).is_none());
            let _other = capacity.try_reserve(&demand(30, 0.0)).unwrap();
            assert!(capacity.try_reserve(&database("a")).is_some());
        }
        capacity.resize_database("a", Resources::new(50, 0.0));
        assert!(capacity.try_reserve(&demand(30, 0.0)).is_none());
        drop(client);
        assert!(capacity.try_reserve(&demand(100, 0.0)).is_some());
    }

    #[test]
    fn work_leaves_room_for_as_many_of_its_databases_as_can_run_beside_it() {
        let capacity = Capacity { limit: Resources::new(100, 1.0), reserved: Arc::default() };
        let database = |id: &str| Demand { database: Some(id.into()), ..demand(40, 0.0) };
        let granted = ["a", "b"].map(|id| (id.into(), database(id).amount)).into();
        let run = Demand { granted, ..demand(30, 0.0) };
        let _first = capacity.try_reserve(&run).unwrap();
        let awake = capacity.try_reserve(&database("a")).unwrap();
        let _second = capacity.try_reserve(&run).unwrap();
        drop(awake);
        assert!(capacity.try_reserve(&run).is_none());
        assert_eq!(capacity.shortfall(&run), Resources::new(30, 0.0));
        assert!(capacity.try_reserve(&database("b")).is_some());
    }
}
