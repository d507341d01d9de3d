//! Fleet operations from one seed, judged by the manual and not by what the nodes say:
//!
//! 1. An acknowledged write may be lost only if more members than the tolerance were destroyed without notice. So a
//!    machine that gets a stop signal loses its disk, whether or not its node has released the store.
//! 2. If the status says that the redundancy is complete, the next such loss is survived. The same goes for a zone.
//! 3. A planned action causes no client error, and it ends.
//! 4. A member that cannot do its work is worked around.
//!
//! A seed draws a `plan`: a fleet with objects, a WAL stream and a device in any combination, and a few steps. Each `step`
//! combines an action with a state of the origin and of one member, while the `clients` write. All that excuses a failure
//! is in `exemptions`.

mod clients;
mod exemptions;
mod plan;
mod step;

use std::rc::Rc;

use nilas_base::Rng;

use super::Simulation;
use crate::batch::catch_panic;
use crate::cluster::fault::Faults;
use crate::cluster::{AGREEMENT_TIME_MAX, FINISH_TIME_MAX, Run};
use crate::run::Outcome;
use clients::Clients;
use plan::Plan;

/// Runs one seed. A panic is reported as a violation.
pub fn run(seed: u64, keeps_journal: bool) -> Outcome {
    let mut rng = Rng::from_seed(seed);
    let plan = &Plan::draw(&mut rng);
    catch_panic(seed, None, || {
        let mut simulation = Simulation::start(plan.scenario(&mut rng), rng, keeps_journal);
        simulation.model.scene.note(|| format!("{plan:?}"));
        let result = play(&mut simulation, plan).map_err(|wrong| format!("{wrong}; {plan:?}"));
        simulation.outcome(seed, result)
    })
}

fn play(simulation: &mut Simulation, plan: &Plan) -> Result<(), String> {
    let stores = Rc::clone(&simulation.stores);
    let clients = Clients::new(simulation, plan);
    simulation.run.wait_until(AGREEMENT_TIME_MAX, Run::check_agreement)?;
    if plan.has_policy {
        simulation.enable()?;
    }
    clients.start(&mut simulation.run)?;
    Faults::direct(&mut simulation.run, |faults| {
        let mut fleet = step::Fleet { faults, stores: &stores, clients: &clients, plan };
        fleet.await_health()?;
        plan.steps.iter().try_for_each(|step| fleet.take(*step))
    })?;
    clients.stop();
    simulation.run.wait_until(FINISH_TIME_MAX, Run::check_clients_done)?;
    clients.check_archive(&simulation.run)?;
    if plan.has_policy {
        // A cache could hide a loss, and the bucket cannot.
        simulation.drain()?;
        simulation.read_keys_in_bucket();
    }
    Ok(())
}
