//! Keeps the sum of all reservations on this machine within `platform.memory_max` and `platform.cpu_max`.
//!
//! Whatever fits goes first. In a strict queue, a large run that waits for a container to end would hold back the small
//! database that the container is waiting for.

use std::sync::Arc;

use nilas_config::{PlatformConfig, size_text};
use tokio::sync::watch;

/// For the log of a run or replica.
pub const WAITING_FOR_ROOM: &str =
    "waiting for room within platform.memory_max and platform.cpu_max";

/// An amount of memory and CPU.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    pub memory_bytes: u64,
    pub millicores: u64,
}

impl Resources {
    /// `cpu` is in cores.
    pub fn new(memory_bytes: u64, cpu: f64) -> Resources {
        Resources { memory_bytes, millicores: (cpu * 1000.0).round() as u64 }
    }

    pub fn cpu(self) -> f64 {
        self.millicores as f64 / 1000.0
    }

    /// This sum, with one of its parts exchanged.
    fn replacing(self, old: Resources, new: Resources) -> Resources {
        Resources {
            memory_bytes: self.memory_bytes - old.memory_bytes + new.memory_bytes,
            millicores: self.millicores - old.millicores + new.millicores,
        }
    }
}

/// The allocation of this process. Clones share it.
#[derive(Clone)]
pub struct Capacity {
    limit: Resources,
    reserved: Arc<watch::Sender<Resources>>,
}

impl Capacity {
    pub fn new(settings: &PlatformConfig) -> Capacity {
        let memory_bytes = settings.memory_max.unwrap_or(u64::MAX);
        let limit = Resources::new(memory_bytes, settings.cpu_max.unwrap_or(f64::INFINITY));
        Capacity { limit, reserved: Arc::default() }
    }

    /// Fails if `wanted` would not fit even alone.
    pub fn check(&self, wanted: Resources) -> Result<(), String> {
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

    /// What is not reserved now.
    pub fn free(&self) -> Resources {
        let reserved = *self.reserved.borrow();
        Resources {
            memory_bytes: self.limit.memory_bytes.saturating_sub(reserved.memory_bytes),
            millicores: self.limit.millicores.saturating_sub(reserved.millicores),
        }
    }

    /// Waits until there is room, which is for ever if [`Self::check`] fails. It can be cancelled safely.
    pub async fn reserve(&self, wanted: Resources) -> Reservation {
        let mut changes = self.reserved.subscribe();
        loop {
            if let Some(reservation) = self.try_reserve(wanted) {
                return reservation;
            }
            let _ = changes.changed().await;
        }
    }

    pub fn try_reserve(&self, wanted: Resources) -> Option<Reservation> {
        let has_room = self.reserved.send_if_modified(|reserved| {
            let sum = reserved.replacing(Resources::default(), wanted);
            let fits = sum.memory_bytes <= self.limit.memory_bytes
                && sum.millicores <= self.limit.millicores;
            if fits {
                *reserved = sum;
            }
            fits
        });
        has_room.then(|| Reservation { capacity: self.clone(), amount: wanted })
    }
}

/// A share of the allocation, until it is dropped.
pub struct Reservation {
    capacity: Capacity,
    amount: Resources,
}

impl Reservation {
    /// Follows an instance's use. This can exceed the allocation, since the memory is in use already. Nothing else
    /// starts until the sum fits again.
    pub fn set(&mut self, amount: Resources) {
        let old = std::mem::replace(&mut self.amount, amount);
        self.capacity.reserved.send_modify(|reserved| *reserved = reserved.replacing(old, amount));
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(Resources::default());
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn work_waits_until_both_resources_have_room_and_smaller_work_passes_it() {
        let capacity = Capacity { limit: Resources::new(100, 0.3), reserved: Arc::default() };
        let mut first = capacity.try_reserve(Resources::new(60, 0.1)).unwrap();
        let mut large = Box::pin(capacity.reserve(Resources::new(50, 0.1)));
        assert!(large.as_mut().now_or_never().is_none());
        let small = capacity.try_reserve(Resources::new(10, 0.2)).unwrap();
        first.set(Resources::new(10, 0.1));
        assert!(large.as_mut().now_or_never().is_none());
        drop(small);
        assert!(large.now_or_never().is_some());
        first.set(Resources::new(120, 0.1));
        assert!(capacity.try_reserve(Resources::new(1, 0.0)).is_none());
        drop(first);
        assert!(capacity.try_reserve(capacity.limit).is_some());
    }
}
