//! A partition that does not end by itself. The node that streams is cut off from Postgres, from the origin, or from the
//! origin and all other nodes. A commit must succeed meanwhile, so another node has to take over and get the slot.

use std::time::Duration;

use nilas_ec::Durability;
use nilas_shards::LinkCondition;

use super::database::{Database, SERVER_IPS};
use super::{commit, receiver};
use crate::cluster::node::Route;
use crate::cluster::{AGREEMENT_TIME_MAX, FINISH_TIME_MAX, Run};
use crate::write_back::status;
use crate::write_back::store::Stores;

/// More than a log of a simulated store holds, together with one receive.
const FLOOD_BYTES: u64 = 600_000;

pub(crate) fn outlast(run: &mut Run, stores: &Stores, database: &Database) -> Result<(), String> {
    let model = &stores.model;
    run.wait_until(FINISH_TIME_MAX, |run| {
        let status = status(run)?;
        let is_ready = stores.is_healthy(&status) && receiver(run).is_some();
        is_ready.then_some(()).ok_or_else(|| format!("the stream is not healthy: {status:?}"))
    })?;
    let owner = receiver(run).ok_or("no node streams")?;
    let (nodes, ip) = (model.scene.scenario.nodes, owner.host.ip());
    let has_spare_quorum = nodes > 2 && model.scenario.wal == Some(Some(Durability::Quorum));
    let (mut routes, mut bytes): (Vec<Route>, u64) = (Vec::new(), 100);
    let from = match run.rng.below(5) {
        0 => {
            model.cut_off_from_origin.borrow_mut().insert(owner.id.0, Duration::ZERO);
            bytes = FLOOD_BYTES;
            "the origin"
        }
        1 | 2 if has_spare_quorum => {
            model.cut_off_from_origin.borrow_mut().insert(owner.id.0, Duration::ZERO);
            for other in (0..nodes).filter(|other| *other != owner.machine) {
                routes.extend([run.route(owner.machine, other), run.route(other, owner.machine)]);
            }
            "the origin and the other nodes"
        }
        _ => {
            for server in SERVER_IPS {
                routes.extend([(ip, server, Duration::ZERO), (server, ip, Duration::ZERO)]);
            }
            "Postgres"
        }
    };
    let when = format!("while {owner} is cut off from {from}");
    model.scene.note(|| format!("a commit begins {when}"));
    let set_links = |is_cut| {
        for (from, to, latency) in routes.iter().copied() {
            run.world.set_link(from, to, LinkCondition { latency, is_cut });
        }
    };
    set_links(true);
    commit(run, database, bytes, &when)?;
    database.coverage.borrow_mut().partitions += 1;
    set_links(false);
    model.cut_off_from_origin.borrow_mut().clear();
    run.wait_until(AGREEMENT_TIME_MAX, Run::check_agreement)?;
    commit(run, database, 100, "after a partition")
}
