//! A directed run in which a donor and its donee need the same bytes from each other. A restarted node fetches objects
//! from their new owner while it still scans its slow cache device. The owner then asks it as the previous owner, and
//! by that time the scan may have found the bytes. Random runs almost never get there.

use std::rc::Rc;
use std::time::Duration;

use nilas_base::Rng;
use nilas_shards::DiskCondition;

use super::node::{End, Process};
use super::scenario::Scenario;
use super::{AGREEMENT_TIME_MAX, FINISH_TIME_MAX, Run, Size, workload};
use crate::batch::catch_panic;
use crate::mistake::Mistake;
use crate::run::Outcome;

const DONOR: usize = 0;
const DONEE: usize = 1;
/// Long enough for cached bytes to reach the device.
const WRITE_TIME: Duration = Duration::from_secs(3);
const DEVICE_DELAY_US_MAX: u64 = 300_000;

/// Runs one seed, with a planted fault or none.
pub fn run(seed: u64, mistake: Option<Mistake>) -> Outcome {
    catch_panic(seed, mistake, || {
        let mut rng = Rng::from_seed(seed);
        let scenario = Scenario {
            first_nodes: 1,
            all_have_devices: true,
            warm_window: Duration::from_secs(600),
            lost_one_in: None,
            latency_us_max: 100_000,
            ..Scenario::draw(&mut rng, Size::Exactly(2))
        };
        let mut run = Run::start(scenario, rng, false);
        let result = play(&mut run);
        run.outcome(seed, result)
    })
}

fn play(run: &mut Run) -> Result<(), String> {
    let first = read_through_donor(run)?;
    run.pass(WRITE_TIME)?;
    run.end_process(&first, End::Killed);
    let delay_us_max = 1 + run.rng.below(DEVICE_DELAY_US_MAX);
    run.set_device(DONOR, DiskCondition { delay_us_max, ..DiskCondition::default() });
    run.start_process(DONOR);
    run.start_process(DONEE);
    read_through_donor(run).map(drop)
}

fn read_through_donor(run: &Run) -> Result<Rc<Process>, String> {
    run.wait_until(AGREEMENT_TIME_MAX, Run::check_agreement)?;
    let donor = run.process_on(DONOR).ok_or("the donor does not run")?;
    workload::read_at_once(&run.scene, &donor);
    run.wait_until(FINISH_TIME_MAX, Run::check_clients_done)?;
    Ok(donor)
}
