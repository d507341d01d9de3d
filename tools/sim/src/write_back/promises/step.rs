//! Takes one step of a plan, and holds the cluster to its promises: it builds a backlog, gives a member its defect, and acts.
//! Every step starts and ends with a whole, healthy fleet.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use nilas_write_back::Status;

use super::clients::Clients;
use super::exemptions::{self, Exemption};
use super::plan::{Action, Defect, OriginState, Plan, Step, WARM_WINDOW};
use crate::cluster::fault::{self, Faults};
use crate::cluster::node::{End, Process};
use crate::write_back::call;
use crate::write_back::store::{StopPlan, Stores, check_ready};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long anything may take that the manual gives no time for.
const PATIENCE: Duration = Duration::from_secs(120);
/// How long the cluster has to notice a defect.
const REACTION_TIME: Duration = Duration::from_secs(35);
/// How long the origin goes on failing after a drain has begun, or machines were destroyed.
const ORIGIN_FAULT_TIME: Duration = Duration::from_secs(20);
/// How long the status has to promise something that it need not.
const PROMISE_TIME: Duration = Duration::from_secs(15);
/// Less than a chunk, and more than a greeting.
const PACKET_BYTES_MAX: usize = 900;

/// The fleet of a run.
pub(crate) struct Fleet<'a, 'b> {
    pub faults: &'a mut Faults<'b>,
    pub stores: &'a Rc<Stores>,
    pub clients: &'a Rc<Clients>,
    pub plan: &'a Plan,
}

impl Fleet<'_, '_> {
    pub(crate) fn take(&mut self, step: Step) -> Result<(), String> {
        self.note(format!("the next step is {step:?}"));
        let is_spread = |report: &Status| report.survives_zone_loss == Some(true);
        let mut survives_zone_loss =
            step.action == Action::DestroyZone && self.is_promised(is_spread);
        self.build_backlog(&step, None)?;
        let defective = self.processes().swap_remove(0);
        if let Some(defect) = step.defect {
            self.work_around(&step, defect, &defective)?;
            // The member may have been the only one of its zone.
            survives_zone_loss = survives_zone_loss && self.is_promised(is_spread);
        }
        if step.origin == OriginState::Down {
            self.stores.model.scene.origin_outages.set(1);
        }
        self.clients.excuse(exemptions::for_errors(self.plan, &step));
        let gone = match step.action {
            Action::Stop { count, notice } => self.stop(&step, count, notice)?,
            Action::Drain { count } => self.drain(&step, count, &defective)?,
            Action::Destroy => self.destroy_tolerated(&step)?,
            Action::DestroyZone if survives_zone_loss => {
                let zones = self.plan.zones;
                self.destroy(self.processes().into_iter().filter(|it| it.machine % zones == 0))?
            }
            Action::DestroyZone => self.skip(Exemption::UnevenZones),
        };
        self.restore_origin();
        step.defect.into_iter().for_each(|defect| self.set_defect(defect, &defective, false));
        gone.into_iter().for_each(|machine| self.faults.allow_start(machine));
        self.await_health()
    }

    /// Waits until all machines run, nothing is left to repair, and the clients get on.
    pub(crate) fn await_health(&mut self) -> Result<(), String> {
        self.wait_until(PATIENCE, |fleet| {
            fleet.faults.is_idle().then_some(()).ok_or("a machine has not started")?;
            fleet.faults.run.publish_seeds();
            fleet.faults.run.check_agreement()?;
            fleet.faults.run.check_each(check_ready)?;
            let status = fleet.report()?;
            let is_healthy = fleet.stores.is_healthy(&status);
            is_healthy.then_some(()).ok_or_else(|| format!("the cluster is not whole: {status:?}"))
        })?;
        self.await_progress()?;
        self.clients.end_excuse();
        Ok(())
    }

    fn await_progress(&mut self) -> Result<(), String> {
        let has_progressed = self.clients.watch_progress();
        self.wait_until(PATIENCE, |_| has_progressed())
    }

    /// Has objects, WAL and blocks written. They stay on the stores if the origin throttles.
    fn build_backlog(&mut self, step: &Step, may_wait: Option<Exemption>) -> Result<(), String> {
        let model = &self.stores.model;
        model.throttles.set(usize::from(step.origin == OriginState::Throttling));
        self.clients.excuse(exemptions::for_origin(self.plan, step));
        let (clients, is_written) = (Rc::clone(self.clients), Rc::new(Cell::new(false)));
        let flag = Rc::clone(&is_written);
        model.scene.spawn(async move {
            clients.write_backlog().await;
            flag.set(true);
        });
        self.wait_until(PATIENCE, |_| {
            is_written.get().then_some(()).ok_or_else(|| "the objects are not written".to_owned())
        })?;
        match may_wait {
            Some(exemption) => self.note(format!("clients may wait: {exemption:?}")),
            None => self.await_progress()?,
        }
        if step.origin == OriginState::Down {
            self.flush()?;
        }
        Ok(())
    }

    /// Gives a member a defect. The others must soon serve all clients without it.
    fn work_around(&mut self, step: &Step, defect: Defect, member: &Process) -> Result<(), String> {
        self.clients.excuse(Some(Exemption::DefectUnnoticed));
        self.set_defect(defect, member, true);
        self.faults.pass(REACTION_TIME)?;
        if self.plan.nodes <= usize::from(self.plan.tolerate) + 1 {
            self.clients.excuse(Some(Exemption::TooFewMembers));
            return Ok(());
        }
        self.clients.end_excuse();
        self.build_backlog(step, exemptions::for_waiting(self.plan, step))?;
        if step.origin == OriginState::Healthy {
            self.flush()?;
        }
        Ok(())
    }

    fn set_defect(&self, defect: Defect, member: &Process, is_present: bool) {
        self.note(format!("{member} has {defect:?}: {is_present}"));
        let (run, id) = (&self.faults.run, is_present.then_some(member.id));
        self.clients.avoided.set(id);
        match defect {
            Defect::RefusedWrites => self.stores.model.read_only_member.set(id),
            Defect::SmallMtu => {
                for other in (0..self.plan.nodes).filter(|other| *other != member.machine) {
                    let (own, other, _) = run.route(member.machine, other);
                    let bytes_max = is_present.then_some(PACKET_BYTES_MAX);
                    run.world.limit_packets(own, other, bytes_max);
                    run.world.limit_packets(other, own, bytes_max);
                }
            }
        }
    }

    fn restore_origin(&self) {
        self.stores.model.throttles.set(0);
        self.stores.model.scene.origin_outages.set(0);
    }

    /// Each of these actions returns the machines that it keeps down.
    fn stop(&mut self, step: &Step, count: usize, notice: Duration) -> Result<Vec<usize>, String> {
        let exemption = exemptions::for_keeping_disks(self.plan, step);
        self.note(format!("disks may be kept: {exemption:?}"));
        let stopping = self.choose(count);
        for process in &stopping {
            self.stores.plan_stop(process.machine, StopPlan::after(notice, exemption.is_none()));
            let delay = self.faults.draw_up_to(POLL_INTERVAL);
            self.faults.schedule(delay, fault::Step::Shutdown(Rc::clone(process)));
        }
        self.wait_until(notice + PATIENCE, |fleet| fleet.check_exited(&stopping))?;
        Ok(stopping.iter().map(|process| process.machine).collect())
    }

    /// A drain may wait for the origin, which therefore recovers meanwhile.
    fn drain(
        &mut self,
        step: &Step,
        count: usize,
        defective: &Process,
    ) -> Result<Vec<usize>, String> {
        let draining = self.choose(count);
        for process in &draining {
            self.stores.plan_stop(process.machine, StopPlan::AFTER_DRAIN);
            process.cluster.drain();
        }
        self.faults.pass(WARM_WINDOW)?;
        draining.iter().for_each(|process| self.faults.shut_down(Rc::clone(process)));
        self.faults.pass(ORIGIN_FAULT_TIME - WARM_WINDOW)?;
        self.restore_origin();
        if let Some((defect, exemption)) = step.defect.zip(exemptions::for_drain(self.plan, step)) {
            self.note(format!("the drain may wait for the defect to end: {exemption:?}"));
            self.set_defect(defect, defective, false);
        }
        self.wait_until(PATIENCE, |fleet| fleet.check_exited(&draining))?;
        Ok(draining.iter().map(|process| process.machine).collect())
    }

    fn destroy_tolerated(&mut self, step: &Step) -> Result<Vec<usize>, String> {
        if !self.is_promised(|report| report.is_redundancy_complete) {
            let exemption = match step.origin {
                _ if self.plan.has_local_log() => Some(Exemption::LocalByChoice),
                OriginState::Down => Some(Exemption::OriginFails),
                _ if !self.plan.do_enough_stay(step) => Some(Exemption::TooFewMembers),
                // The status counts broken links as reduced redundancy. The loss must be survived all the same.
                _ if step.defect == Some(Defect::SmallMtu) => None,
                _ => return Err(format!("the redundancy is not complete: {:?}", self.report())),
            };
            if let Some(exemption) = exemption {
                return Ok(self.skip(exemption));
            }
        }
        self.destroy(self.processes().into_iter().take(self.plan.tolerate.into()))
    }

    fn destroy(&mut self, lost: impl Iterator<Item = Rc<Process>>) -> Result<Vec<usize>, String> {
        let mut machines = Vec::new();
        for process in lost {
            self.faults.keep_down(process.machine);
            self.faults.stop(&process, End::PowerCut);
            self.stores.add_loss(process.machine);
            self.stores.wipe(&self.faults.run.world, process.machine);
            machines.push(process.machine);
        }
        let delay = self.faults.draw_up_to(ORIGIN_FAULT_TIME);
        self.faults.pass(delay)?;
        Ok(machines)
    }

    fn skip(&self, exemption: Exemption) -> Vec<usize> {
        self.note(format!("nothing is destroyed: {exemption:?}"));
        Vec::new()
    }

    /// Picks members that are to leave, and are not replaced before all of them have.
    fn choose(&mut self, count: usize) -> Vec<Rc<Process>> {
        let mut chosen = self.processes();
        if self.faults.run.rng.chance(1, 2) {
            self.faults.run.rng.shuffle(&mut chosen);
        }
        chosen.truncate(count);
        chosen.iter().for_each(|process| self.faults.keep_down(process.machine));
        chosen
    }

    /// The running members, those first that own the most: their failure matters most.
    fn processes(&self) -> Vec<Rc<Process>> {
        let model = &self.stores.model;
        let (mut running, layout) = (model.scene.running.borrow().clone(), model.layout.borrow());
        running.sort_by_key(|process| {
            let owns = |is_named: bool| {
                let logs = layout.logs.values().filter(|log| log.name.is_some() == is_named);
                logs.flat_map(|log| &log.active).any(|term| term.owner.node == process.name())
            };
            (!owns(true), !owns(false))
        });
        running
    }

    fn check_exited(&self, processes: &[Rc<Process>]) -> Result<(), String> {
        let running = processes.iter().find(|it| !it.has_ended(&self.stores.model.scene));
        running.map_or(Ok(()), |process| Err(format!("{process} has not exited")))
    }

    fn flush(&mut self) -> Result<(), String> {
        self.wait_until(PATIENCE, |fleet| {
            let node = fleet.clients.draw_process().and_then(|it| it.write_back.clone());
            let node = node.ok_or("no member is ready")?;
            match fleet.plan.has_policy {
                true => call(fleet.faults.run, async move |_| node.flush(None).await),
                false => Ok(()),
            }
        })
    }

    fn report(&self) -> Result<Status, String> {
        let node = self.clients.draw_process().and_then(|process| process.write_back.clone());
        let node = node.ok_or("no member is ready")?;
        call(self.faults.run, async move |_| node.status().await)
    }

    /// Whether the status soon says something.
    fn is_promised(&mut self, says: fn(&Status) -> bool) -> bool {
        let check = |fleet: &mut Self| says(&fleet.report()?).then_some(()).ok_or(String::new());
        self.wait_until(PROMISE_TIME, check).is_ok()
    }

    fn wait_until(
        &mut self,
        limit: Duration,
        check: impl Fn(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        let scene = &self.stores.model.scene;
        let deadline = scene.now().after(limit);
        while let Err(missing) = check(self) {
            if scene.now() >= deadline {
                return Err(format!("after {limit:?}, {missing}"));
            }
            self.faults.pass(POLL_INTERVAL)?;
        }
        Ok(())
    }

    fn note(&self, what: String) {
        self.stores.model.scene.note(|| what);
    }
}
