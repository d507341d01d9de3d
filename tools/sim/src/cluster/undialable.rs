//! A node that can dial the others while they cannot dial it, from its start or from some later time.
//! The rest of the cluster is healthy meanwhile, so that any death among the others is a wrong verdict.

use std::rc::Rc;
use std::time::Duration;

use nilas_base::Rng;

use super::node::{End, Process};
use super::timeline::{Period, SETTLE_TIME};
use super::{AGREEMENT_TIME_MAX, CHECK_INTERVAL, Run, workload};

/// By then the node must be out of the cluster, and know why.
const EXCLUSION_TIME_MAX: Duration = Duration::from_secs(15);
/// Long enough for a node that keeps rejoining to show.
const FAULT_TIME: Duration = Duration::from_secs(25);

impl Run {
    /// Plays the fault on a cluster whose members agree, and waits until they agree again.
    pub(super) fn play_undialable_node(&mut self) -> Result<(), String> {
        let scene = Rc::clone(&self.scene);
        let mut others = scene.running.borrow().clone();
        if others.len() < 3 {
            return Ok(());
        }
        self.pass(SETTLE_TIME)?;
        let mut node = others.remove(self.rng.below(others.len() as u64) as usize);
        let address = node.cluster.settings.advertise;
        let period = Period { start: scene.now(), end: scene.now().after(FAULT_TIME) };
        scene.note(|| format!("{node} cannot be dialled"));
        scene.history.borrow_mut().timeline.disruptions.push(period);
        self.world.set_dialable(address, false);
        for other in &others {
            self.world.reset_connections(other.host.ip(), address.ip());
        }
        if self.rng.chance(1, 2) {
            self.end_process(&node, End::Killed);
            self.start_process(node.machine);
            node = self.process_on(node.machine).expect("it has just started");
        }
        let rng = Rng::from_seed(self.rng.next_u64());
        scene.spawn(workload::client(Rc::clone(&scene), rng, period.end));
        while scene.now() < period.end {
            self.pass(CHECK_INTERVAL)?;
            check_unharmed(&others)?;
            if scene.now().since(period.start) >= EXCLUSION_TIME_MAX {
                check_excluded(&node, &others)?;
            }
        }
        self.world.set_dialable(address, true);
        // The node returns with its own verdicts on the others.
        while scene.now() < period.end.after(SETTLE_TIME) {
            self.pass(CHECK_INTERVAL)?;
            check_unharmed(&others)?;
        }
        self.wait_until(AGREEMENT_TIME_MAX, Run::check_agreement)?;
        self.check_each(|process| process.cluster.unready_reason().map_or(Ok(()), Err))
    }
}

fn counts_as_live(observer: &Process, other: &Process) -> bool {
    observer.cluster.live_members().iter().any(|member| member.name == other.name())
}

fn check_unharmed(healthy: &[Rc<Process>]) -> Result<(), String> {
    for process in healthy {
        if let Some(other) = healthy.iter().find(|other| !counts_as_live(process, other)) {
            return Err(format!("{process} has declared the healthy {other} dead"));
        }
        if let Some(reason) = process.cluster.unready_reason() {
            return Err(format!("the healthy {process} is not ready: {reason}"));
        }
    }
    Ok(())
}

fn check_excluded(node: &Process, healthy: &[Rc<Process>]) -> Result<(), String> {
    if let Some(other) = healthy.iter().find(|other| counts_as_live(other, node)) {
        return Err(format!("{node} cannot be dialled, but is a member for {other}"));
    }
    if node.cluster.unready_reason().is_none() {
        return Err(format!("{node} cannot be dialled, but is ready"));
    }
    Ok(())
}
