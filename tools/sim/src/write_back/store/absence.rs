//! Which stores do not count as copies, because they are erased or hang. A status has every store complete a sync, so it must
//! know of them almost at once.

use std::time::Duration;

use nilas_base::Monotonic;
use nilas_ec::StoreId;
use nilas_shards::SimulatedWorld;

use super::Stores;

/// A sync that began before its disk hung may still complete within this time.
const NOTICE_TIME: Duration = Duration::from_millis(100);

/// A store that is erased or hangs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Absence {
    /// Whether a status that accounted for it has shown complete redundancy, so that nothing depends on it.
    is_written_off: bool,
    since: Monotonic,
}

impl Stores {
    pub(super) fn note_absence(&self, store: StoreId) {
        let since = self.model.scene.now();
        let absence = Absence { is_written_off: false, since };
        self.absences.borrow_mut().entry(store).or_insert(absence);
    }

    /// Makes the writes and syncs of a store hang, and with `reads_hang` its reads too. Its data stays intact.
    pub(crate) fn hang(&self, world: &SimulatedWorld, machine: usize, reads_hang: bool) {
        self.model.scene.note(|| format!("the disk of node-{machine} hangs; reads: {reads_hang}"));
        world.hang_disk(&self.stores.borrow()[machine].file, reads_hang);
        self.note_absence(self.id(machine));
    }

    pub(crate) fn resume(&self, world: &SimulatedWorld, machine: usize) {
        self.model.scene.note(|| format!("the disk of node-{machine} works again"));
        world.resume_disk(&self.stores.borrow()[machine].file);
        self.absences.borrow_mut().remove(&self.id(machine));
    }

    pub(crate) fn is_hung(&self, machine: usize) -> bool {
        self.absences.borrow().contains_key(&self.id(machine))
    }

    /// Whether a machine's store hangs, and the redundancy has been complete without it.
    pub(crate) fn is_written_off(&self, machine: usize) -> bool {
        self.absences.borrow().get(&self.id(machine)).is_some_and(|it| it.is_written_off)
    }

    /// The absent stores that a status must account for.
    pub(crate) fn absent(&self, asked_at: Monotonic) -> Vec<StoreId> {
        let absences = self.absences.borrow();
        let noticed = absences.iter().filter(|(_, it)| it.since.after(NOTICE_TIME) <= asked_at);
        noticed.map(|(store, _)| *store).collect()
    }

    /// Called when the redundancy is complete without these stores. Their losses no longer count against the tolerance.
    pub(crate) fn write_off(&self, stores: &[StoreId]) {
        self.lost.borrow_mut().retain(|store| !stores.contains(store));
        for (store, absence) in self.absences.borrow_mut().iter_mut() {
            if stores.contains(store) && !absence.is_written_off {
                self.model.scene.note(|| format!("the redundancy is complete without {store}"));
                absence.is_written_off = true;
            }
        }
    }
}
