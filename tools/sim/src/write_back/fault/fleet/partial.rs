//! Members that still gossip but cannot do their work: the disk hangs, the origin is out of reach, or no peer can connect.
//! None of this destroys data, so it may happen to any number of members.

use std::rc::Rc;
use std::time::Duration;

use crate::cluster::fault::Faults;
use crate::cluster::node::{End, Process};
use crate::scenario::pick;
use crate::write_back::FleetCount;
use crate::write_back::fault::{later, loss, read_keys, restart, target_on, write_keys};
use crate::write_back::store::Stores;

/// Mostly long enough to be noticed.
fn draw_length(faults: &mut Faults<'_>) -> Duration {
    let least = Duration::from_secs(pick(&mut faults.run.rng, &[0, 10, 20]));
    least + faults.draw_up_to(Duration::from_secs(10))
}

/// Has keys written at some time during a fault, since the clients' sessions may be over by then.
fn write_within(faults: &mut Faults<'_>, stores: &Rc<Stores>, length: Duration) {
    let (stores, delay) = (Rc::clone(stores), faults.draw_up_to(length + Duration::from_secs(1)));
    let end = stores.model.scene.now().after(length);
    later(faults, delay, move |faults| {
        if let Some(process) = super::targets(faults).pop() {
            write_keys(faults, &stores, &process, end);
        }
    });
}

pub(crate) fn hang_disk(faults: &mut Faults<'_>, stores: &Stores, machine: usize) {
    stores.model.count_fleet(FleetCount::HungDisks);
    let reads_hang = faults.run.rng.chance(1, 2);
    stores.hang(&faults.run.world, machine, reads_hang);
}

pub(crate) fn hang_disk_for_a_while(faults: &mut Faults<'_>, stores: &Rc<Stores>, machine: usize) {
    if stores.is_hung(machine) {
        return;
    }
    hang_disk(faults, stores, machine);
    let (stores, store, length) = (Rc::clone(stores), stores.id(machine), draw_length(faults));
    write_within(faults, &stores, length);
    later(faults, length, move |faults| {
        if stores.id(machine) == store {
            end_hang(faults, &stores, machine);
        }
    });
}

/// The disk recovers, or its machine is reset, or it is replaced if the promise covers that.
pub(crate) fn end_hang(faults: &mut Faults<'_>, stores: &Stores, machine: usize) {
    match (target_on(faults, machine), faults.run.rng.below(4)) {
        (Some(_), 0 | 1) if stores.is_written_off(machine) || stores.count_loss(machine) => {
            loss::destroy(faults, stores, machine);
        }
        (Some(process), 2) => {
            restart(faults, &process, End::PowerCut);
            stores.resume(&faults.run.world, machine);
        }
        _ => stores.resume(&faults.run.world, machine),
    }
    read_keys(faults, stores);
}

/// Its requests fail at once, or after a connection timeout.
pub(crate) fn lose_origin(faults: &mut Faults<'_>, stores: &Stores, process: &Process) {
    let model = &stores.model;
    let delay = Duration::from_secs(pick(&mut faults.run.rng, &[0, 3]));
    model.scene.note(|| format!("{process} loses the origin; requests fail after {delay:?}"));
    model.count_fleet(FleetCount::MembersWithoutOrigin);
    model.cut_off_from_origin.borrow_mut().insert(process.id.0, delay);
}

pub(crate) fn regain_origin(stores: &Stores, process: &Process) {
    stores.model.scene.note(|| format!("{process} reaches the origin again"));
    stores.model.cut_off_from_origin.borrow_mut().remove(&process.id.0);
}

pub(crate) fn lose_origin_for_a_while(
    faults: &mut Faults<'_>,
    stores: &Rc<Stores>,
    process: Rc<Process>,
) {
    lose_origin(faults, stores, &process);
    let (stores, length) = (Rc::clone(stores), draw_length(faults));
    write_within(faults, &stores, length);
    later(faults, length, move |_| regain_origin(&stores, &process));
}

/// Its connections are reset, and only those that it makes itself come back.
pub(crate) fn refuse_dials(faults: &Faults<'_>, stores: &Stores, process: &Process) {
    let (model, world) = (&stores.model, &faults.run.world);
    model.scene.note(|| format!("{process} cannot be dialled"));
    model.count_fleet(FleetCount::UndialableMembers);
    world.set_dialable(process.cluster.settings.advertise, false);
    for other in model.scene.running.borrow().iter().filter(|other| other.id != process.id) {
        world.reset_connections(other.host.ip(), process.host.ip());
    }
}

pub(crate) fn accept_dials(faults: &Faults<'_>, process: &Process) {
    faults.run.scene.note(|| format!("{process} can be dialled again"));
    faults.run.world.set_dialable(process.cluster.settings.advertise, true);
}

pub(crate) fn refuse_dials_for_a_while(
    faults: &mut Faults<'_>,
    stores: &Rc<Stores>,
    process: Rc<Process>,
) {
    refuse_dials(faults, stores, &process);
    if faults.run.rng.chance(1, 3) {
        // Its successor usually has the same address, and so joins without ever having been dialled.
        restart(faults, &process, End::Killed);
    }
    let length = draw_length(faults);
    write_within(faults, stores, length);
    later(faults, length, move |faults| accept_dials(faults, &process));
}
