//! What befalls one of a node's three disks. It alone has the run's faults; besides, it dies and comes back while the node
//! runs, and is missing at some starts. The other two are sound, so the node must lose no write and no purge.

use std::time::Duration;

use nilas_base::{Monotonic, Rng};
use nilas_shards::{DiskCondition, SimulatedWorld};

use super::Device;

/// The longest time between two changes.
const CHANGE_US_MAX: u64 = 2_000_000;

/// A disk that fails every operation.
pub fn dead() -> DiskCondition {
    let always = Some(1);
    DiskCondition {
        read_error_one_in: always,
        write_error_one_in: always,
        sync_error_one_in: always,
        ..DiskCondition::default()
    }
}

/// The outages of one run.
pub(crate) struct Outages {
    rng: Rng,
    victim: usize,
    /// The victim's faults while it is not dead; `None` once all faults are over.
    faults: Option<DiskCondition>,
    next: Monotonic,
}

impl Outages {
    /// Disks of the node.
    pub(crate) const DISKS: u8 = 3;

    /// Draws the victim.
    pub(crate) fn new(mut rng: Rng) -> Outages {
        let victim = rng.below(Outages::DISKS.into()) as usize;
        Outages { rng, victim, faults: None, next: Monotonic(0) }
    }

    /// Begins the faults, or ends them.
    pub(crate) fn set(
        &mut self,
        world: &SimulatedWorld,
        device: &Device,
        faults: Option<DiskCondition>,
    ) {
        self.faults = faults;
        self.apply(world, device, faults.unwrap_or_default());
    }

    /// Kills or revives the victim if that is due.
    pub(crate) fn step(&mut self, world: &SimulatedWorld, device: &Device) {
        let now = world.clock().now();
        let Some(faults) = self.faults.filter(|_| now >= self.next) else { return };
        self.next = now.after(Duration::from_micros(self.rng.below(CHANGE_US_MAX)));
        let condition = if self.rng.chance(1, 3) { dead() } else { faults };
        self.apply(world, device, condition);
    }

    /// Draws whether the next node starts without the victim.
    pub(crate) fn before_start(&mut self, device: &mut Device) {
        device.absent = self.rng.chance(1, 3).then_some(self.victim);
    }

    fn apply(&self, world: &SimulatedWorld, device: &Device, condition: DiskCondition) {
        device.files().nth(self.victim).inspect(|file| world.set_disk(file, condition));
    }
}
