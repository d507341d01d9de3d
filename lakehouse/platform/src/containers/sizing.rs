//! A replica's share of the allocation. It starts at the record's ceilings, and a stateful one then follows its use.

use std::convert::Infallible;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use nilas_launcher::{Handle, Usage};
use tokio::time::{Instant, timeout};

use super::fleet::{Phase, ceilings, is_stateful};
use super::peak::Peak;
use super::replica::Task;
use crate::shared::logs::Kind;
use crate::shared::record::Placement;
use crate::shared::registry::Revision;
use crate::shared::services::capacity::{Demand, Reservation, Resources, WAITING_FOR_ROOM};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The default resolution of Kubernetes's metrics server.
const POD_SAMPLE_INTERVAL: Duration = Duration::from_secs(15);
/// Reservations are multiples of these, so that a Pod is not resized for every sample.
const MEMORY_STEP_BYTES: u64 = 16 << 20;
const CPU_STEP_MILLICORES: u64 = 50;

pub(super) struct Size {
    /// A Pod has none, since the cluster keeps account of its requests.
    reservation: Option<Reservation>,
    /// The ceilings that are in force.
    pub applied: Resources,
    /// The ceilings whose failure has been logged.
    refused: Option<Resources>,
    memory: Peak,
    cpu: Peak,
}

impl Size {
    /// Waits for room. Also returns the revision that it is for, since a deploy may lower the ceilings meanwhile.
    pub(crate) async fn reserve(task: &Task) -> Result<(Size, Arc<Revision>), String> {
        let capacity = &task.containers.capacity;
        let (reservation, revision) = loop {
            let revision = task.revision();
            let wanted = ceilings(&revision);
            if revision.record.placement != Placement::Local {
                break (None, revision);
            }
            let demand = Demand::of(&task.containers, &revision.record)?;
            if let Some(reservation) = capacity.try_reserve(&demand) {
                break (Some(reservation), revision);
            }
            task.advance(Phase::Starting, Phase::Queued);
            task.log.write(Kind::Warning, WAITING_FOR_ROOM);
            tokio::select! {
                reservation = capacity.reserve(&demand) => break (Some(reservation), revision),
                _ = task.until(|it| ceilings(&it.revision) != wanted) => {}
            }
        };
        let applied = ceilings(&revision);
        task.with(|replica| replica.reserved = applied);
        task.advance(Phase::Queued, Phase::Starting);
        let (memory, cpu) = (Peak::default(), Peak::default());
        Ok((Size { reservation, applied, refused: None, memory, cpu }, revision))
    }

    /// Applies new ceilings to a stateful instance, and adjusts its reservation.
    pub(crate) async fn follow_use(&mut self, task: &Task, handle: &Handle) -> Infallible {
        let interval =
            if self.reservation.is_some() { SAMPLE_INTERVAL } else { POD_SAMPLE_INTERVAL };
        task.until(|it| is_stateful(&it.revision) && it.phase != Phase::Starting).await;
        loop {
            let tried = self.apply_ceilings(task, handle).await;
            self.measure(task, handle).await;
            let _ = timeout(interval, task.until(|it| ceilings(&it.revision) != tried)).await;
        }
    }

    /// Returns the ceilings of the newest revision, whether or not they could be applied.
    async fn apply_ceilings(&mut self, task: &Task, handle: &Handle) -> Resources {
        let wanted = ceilings(&task.revision());
        if wanted != self.applied {
            match handle.resize(wanted.memory_bytes, wanted.cpu()).await {
                Ok(()) => (self.applied, self.refused) = (wanted, None),
                Err(_) if self.refused == Some(wanted) => {}
                Err(error) => {
                    self.refused = Some(wanted);
                    let message = format!("the new `memory` and `cpu` do not apply yet: {error}");
                    task.log.write(Kind::Warning, &message);
                }
            }
        }
        if task.with(|it| ceilings(&it.revision) == wanted && std::mem::take(&mut it.is_resizing)) {
            task.service.needs_control.notify_one();
        }
        wanted
    }

    /// Reserves the recent peak. An instance whose use is unknown reserves its ceilings.
    pub(crate) async fn measure(&mut self, task: &Task, handle: &Handle) {
        let used = match handle.usage().await {
            Ok(usage) => Resources::new(usage.memory_bytes, usage.cpu),
            Err(error) if error.kind() == ErrorKind::Unsupported => {
                return self.set(task, self.applied);
            }
            Err(_) => return,
        };
        let now = Instant::now();
        let memory_bytes =
            with_headroom(self.memory.record(now, used.memory_bytes), MEMORY_STEP_BYTES);
        let millicores = with_headroom(self.cpu.record(now, used.millicores), CPU_STEP_MILLICORES);
        let amount = Resources {
            memory_bytes: memory_bytes.min(self.applied.memory_bytes),
            millicores: millicores.min(self.applied.millicores),
        };
        let request = Usage { memory_bytes: amount.memory_bytes, cpu: amount.cpu() };
        if amount != task.with(|it| it.reserved) && handle.reserve(request).await.is_ok() {
            self.set(task, amount);
        }
    }

    /// A frozen instance needs only its memory.
    pub(crate) fn release_cpu(&mut self, task: &Task) {
        self.set(task, Resources { millicores: 0, ..task.with(|it| it.reserved) });
    }

    fn set(&mut self, task: &Task, amount: Resources) {
        if let Some(reservation) = &mut self.reservation {
            reservation.set(amount);
        }
        task.with(|replica| replica.reserved = amount);
    }
}

/// A quarter more, in whole steps.
fn with_headroom(peak: u64, step: u64) -> u64 {
    (peak + peak / 4).max(1).next_multiple_of(step)
}
