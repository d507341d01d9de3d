//! Checks the status. When any node says that the redundancy is complete, any N stores can be lost, and when it says that
//! the loss of a zone is survived, any zone can.
//!
//! There are two checks. Every such status is compared with the layout and the true state of the stores, which covers all
//! choices of stores, but only for the logs. Some are then put to the test: the stores are destroyed while data is dirty,
//! and the history shows whether a record or a fragment was missing.

use std::rc::Rc;
use std::time::Duration;

use nilas_base::{Monotonic, Rng};
use nilas_ec::StoreId;
use nilas_ec::layout::Layout;
use nilas_write_back::Status;

use super::partial;
use crate::cluster::fault::Faults;
use crate::cluster::node::Process;
use crate::write_back::fault::{POLL_INTERVAL, later, loss, read_keys, targets, write_keys};
use crate::write_back::store::Stores;
use crate::write_back::{FleetCount, call};

/// The longest pause between two statuses that are compared.
const WATCH_INTERVAL_US_MAX: u64 = 3_000_000;
/// How long a status is waited for. Its node may be paused meanwhile.
const STATUS_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a node may take to learn of a new layout.
const LAYOUT_LAG_MAX: Duration = Duration::from_secs(10);
/// How long a fault waits for complete redundancy, and for a status by which the loss of a zone is survived.
const REPAIR_TIME_MAX: Duration = Duration::from_secs(30);
const ZONE_WAIT_TIME_MAX: Duration = Duration::from_secs(8);

/// Compares the statuses of random nodes with the stores, until the world ends.
pub(crate) async fn watch(stores: Rc<Stores>, mut rng: Rng) {
    let scene = &stores.model.scene;
    loop {
        scene.reactor.sleep(Duration::from_micros(rng.below(WATCH_INTERVAL_US_MAX))).await;
        let mut running = scene.running.borrow().clone();
        rng.shuffle(&mut running);
        if let Some(process) = running.pop() {
            checked_status(&stores, &process).await;
        }
    }
}

/// A node's status, after it has been checked. `None` if there is none, or the layout has just changed.
async fn checked_status(stores: &Stores, process: &Process) -> Option<Status> {
    let (model, node) = (&stores.model, process.write_back.as_ref()?);
    let asked_at = model.scene.now();
    let report = model.scene.reactor.timeout(STATUS_TIME_MAX, node.status()).await;
    let report = report.ok()?.ok()?;
    let layout = model.layout.borrow();
    let may_lag = asked_at < model.layout_changed_at.get().after(LAYOUT_LAG_MAX);
    if report.revision < layout.revision && may_lag {
        return None;
    }
    let absent = stores.absent(asked_at);
    if let Err(wrong) = check_logs(stores, &layout, &report, &absent) {
        model.violation(&format!("the status of {process} promises too much: {wrong}: {report:?}"));
    }
    if report.is_repair_complete {
        model.count_fleet(FleetCount::CompleteStatuses);
        stores.write_off(&absent);
    }
    Some(report)
}

/// An acknowledged record may be on no more than a quorum, so a log survives only the loss of fewer replicas than that.
fn check_logs(
    stores: &Stores,
    layout: &Layout,
    report: &Status,
    absent: &[StoreId],
) -> Result<(), String> {
    let zones = stores.model.scene.scenario.zones;
    for (stream, log) in &layout.logs {
        let Some(term) = &log.active else { continue };
        let absent_or_in = |others: &[StoreId]| {
            let replicas = term.replicas.iter().map(|replica| replica.store);
            replicas.filter(|store| absent.contains(store) || others.contains(store)).count()
        };
        let survives_tolerance = absent_or_in(&[]) + usize::from(log.tolerate) < term.quorum;
        if report.is_repair_complete && !survives_tolerance {
            return Err(format!("{stream:?} has {term:?}, but {absent:?} are gone or hang"));
        }
        for zone in (0..zones).filter(|_| report.survives_zone_loss == Some(true)) {
            let in_zone: Vec<_> = machines_in(stores, zone).map(|it| stores.id(it)).collect();
            if absent_or_in(&in_zone) >= term.quorum {
                return Err(format!("{stream:?} has {term:?}, which needs zone {zone}"));
            }
        }
    }
    Ok(())
}

fn machines_in(stores: &Stores, zone: usize) -> impl Iterator<Item = usize> + use<> {
    let scenario = &stores.model.scene.scenario;
    (zone..scenario.nodes).step_by(scenario.zones)
}

/// The checked status of a random node.
pub(crate) fn status(faults: &mut Faults<'_>, stores: &Rc<Stores>) -> Option<Status> {
    let (stores, process) = (Rc::clone(stores), targets(faults).pop()?);
    call(faults.run, async move |_| Ok(checked_status(&stores, &process).await)).ok()?
}

/// Keeps data dirty until a status lets `strike` destroy stores, or until the deadline.
struct Ambush {
    stores: Rc<Stores>,
    deadline: Monotonic,
    /// Returns whether it has struck.
    strike: fn(&mut Faults<'_>, &Stores, &Status) -> bool,
}

impl Ambush {
    fn begin(self, faults: &mut Faults<'_>, writer: &Process, delay: Duration) {
        let model = &self.stores.model;
        model.throttles.update(|count| count + 1);
        write_keys(faults, &self.stores, writer, model.scene.now());
        later(faults, delay, move |faults| self.poll(faults));
    }

    fn poll(self, faults: &mut Faults<'_>) {
        let model = &self.stores.model;
        let report = status(faults, &self.stores);
        let has_struck = report.is_some_and(|it| (self.strike)(faults, &self.stores, &it));
        if has_struck || model.scene.now() >= self.deadline {
            model.throttles.update(|count| count - 1);
            read_keys(faults, &self.stores);
        } else {
            later(faults, 2 * POLL_INTERVAL, move |faults| self.poll(faults));
        }
    }
}

/// Takes one store away, and destroys N more as soon as the status says that the redundancy is complete again.
pub(crate) fn lose_when_complete(faults: &mut Faults<'_>, stores: &Rc<Stores>, first: &Process) {
    if stores.model.scenario.losses_max() == 0 {
        return;
    }
    let deadline = stores.model.scene.now().after(REPAIR_TIME_MAX);
    let ambush = Ambush { stores: Rc::clone(stores), deadline, strike: destroy_tolerated };
    ambush.begin(faults, first, 3 * POLL_INTERVAL);
    let (stores, machine) = (Rc::clone(stores), first.machine);
    later(faults, 2 * POLL_INTERVAL, move |faults| {
        if faults.run.rng.chance(1, 2) {
            partial::hang_disk_for_a_while(faults, &stores, machine);
        } else if !is_shutting_down(faults, machine) && stores.count_loss(machine) {
            loss::destroy(faults, &stores, machine);
        }
    });
}

/// Hung stores are destroyed too, beyond the tolerance, since they are not to count as copies.
fn destroy_tolerated(faults: &mut Faults<'_>, stores: &Stores, report: &Status) -> bool {
    let mut machines: Vec<usize> = (0..stores.model.scene.scenario.nodes).collect();
    let is_unnoticed = |it: &usize| stores.is_hung(*it) && !stores.is_written_off(*it);
    if !report.is_redundancy_complete || stores.losses() > 0 || machines.iter().any(is_unnoticed) {
        return false;
    }
    machines.retain(|machine| !is_shutting_down(faults, *machine));
    faults.run.rng.shuffle(&mut machines);
    for machine in machines {
        if stores.is_written_off(machine) || stores.count_loss(machine) {
            stores.model.count_fleet(FleetCount::LossesWhenComplete);
            loss::destroy(faults, stores, machine);
        }
    }
    true
}

/// Destroys all machines of one zone as soon as the status says that this is survived.
pub(crate) fn lose_zone(faults: &mut Faults<'_>, stores: &Rc<Stores>, writer: &Process) {
    let deadline = stores.model.scene.now().after(ZONE_WAIT_TIME_MAX);
    let delay = faults.draw_up_to(5 * POLL_INTERVAL);
    Ambush { stores: Rc::clone(stores), deadline, strike: destroy_zone }
        .begin(faults, writer, delay);
}

fn destroy_zone(faults: &mut Faults<'_>, stores: &Stores, report: &Status) -> bool {
    let model = &stores.model;
    let zone = faults.run.rng.below(model.scene.scenario.zones as u64) as usize;
    if report.survives_zone_loss != Some(true)
        || stores.losses() > 0
        || machines_in(stores, zone).any(|machine| is_shutting_down(faults, machine))
    {
        return false;
    }
    model.scene.note(|| format!("zone {zone} is lost"));
    model.count_fleet(FleetCount::LostZones);
    for machine in machines_in(stores, zone) {
        stores.add_loss(machine);
        loss::destroy(faults, stores, machine);
    }
    true
}

/// A shutdown ends its process itself.
fn is_shutting_down(faults: &Faults<'_>, machine: usize) -> bool {
    faults.run.process_on(machine).is_some_and(|process| process.is_closed.get())
}
