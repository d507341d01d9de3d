//! The faults that only a run with a WAL stream has: a server stops, the standby is promoted, or a node cannot reach a
//! server. A failover to a standby that lags takes WAL away for good, so an early acknowledgement cannot be made up for.

use std::rc::Rc;
use std::time::Duration;

use super::{LONG_FAULT_TIME, aim, later, restart, targets};
use crate::cluster::fault::Faults;
use crate::cluster::node::End;
use crate::write_back::Event;
use crate::write_back::store::Stores;
use crate::write_back::wal::database::{Database, SERVER_IPS};

/// Draws one of these faults or one of write-back, and begins it.
pub(crate) fn begin(faults: &mut Faults<'_>, stores: &Rc<Stores>, database: &Rc<Database>) {
    let server = faults.run.rng.below(SERVER_IPS.len() as u64) as usize;
    match faults.run.rng.below(12) {
        _ if stores.model.is_accepting_loss.get() => super::begin(faults, stores),
        0 => database.fail_over(faults.run.rng.chance(1, 2)),
        1 | 2 => {
            let targets = aim(faults, stores, Event::Response);
            let count = if faults.run.rng.chance(1, 2) { targets.len() } else { 1 };
            targets.iter().take(count).for_each(|process| restart(faults, process, End::PowerCut));
            database.fail_over(true);
        }
        3 => {
            let ((length, _), database) = (faults.draw_period(), Rc::clone(database));
            database.stop(server);
            later(faults, length, move |_| database.start(server));
        }
        4 => {
            let (mut routes, far) = (Vec::new(), SERVER_IPS[server]);
            for near in targets(faults).iter().take(2).map(|process| process.host.ip()) {
                routes.extend([(near, far, Duration::ZERO), (far, near, Duration::ZERO)]);
            }
            let (length, resets) =
                (faults.draw_up_to(5 * LONG_FAULT_TIME), faults.run.rng.chance(1, 2));
            faults.cut(routes, length, resets);
        }
        _ => super::begin(faults, stores),
    }
}
