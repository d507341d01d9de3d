//! One fault in an otherwise healthy cluster. It lasts until the cluster has dealt with it, and failing to do so in time is
//! a violation. Afterwards the redundancy must become complete again without an operator.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use nilas_base::Rng;
use nilas_ec::layout::{LogEntry, Term};

use super::{partial, redundancy, stop};
use crate::cluster::FINISH_TIME_MAX;
use crate::cluster::fault::Faults;
use crate::cluster::node::Process;
use crate::write_back::client::Client;
use crate::write_back::fault::{POLL_INTERVAL, targets, write_keys};
use crate::write_back::store::{StopPlan, Stores, check_ready};
use crate::write_back::{FleetCount, call};

/// How long the cluster may take to work around a member.
const REACTION_TIME_MAX: Duration = Duration::from_secs(60);
/// An idle store is probed every 5 s, and counts as hung after 10 s more.
const HANG_NOTICE_TIME: Duration = Duration::from_secs(20);
/// How long a fault is watched that must have no effect. A member gives up its logs after 15 s without the origin.
const WATCH_TIME: Duration = Duration::from_secs(25);
/// How long after an outage the partitions must still stay where they are.
const AFTERMATH_TIME: Duration = Duration::from_secs(8);

struct Drill<'a, 'b> {
    faults: &'a mut Faults<'b>,
    stores: &'a Rc<Stores>,
}

/// Lets all earlier faults end, and runs a drill. No other fault begins until this returns.
pub(crate) fn run(faults: &mut Faults<'_>, stores: &Rc<Stores>) {
    let model = &stores.model;
    model.has_origin_faults.set(false);
    if let Err(wrong) = (Drill { faults, stores }).play() {
        model.violation(&format!("in a drill, {wrong}"));
    }
    model.has_origin_faults.set(true);
}

impl Drill<'_, '_> {
    fn play(&mut self) -> Result<(), String> {
        self.await_health()?;
        let model = &self.stores.model;
        model.scene.note(|| "a drill begins".to_owned());
        let mut others = targets(self.faults);
        // An owner is the member whose failure matters most.
        others.sort_by_key(|process| self.check_owns_nothing(process).is_err());
        let member = others.pop().ok_or("no node runs")?;
        match self.faults.run.rng.below(8) {
            // A damaged store is a fault that has not ended.
            _ if self.stores.has_hidden_loss() => return Ok(()),
            0 => self.hang_disk(&member, &others)?,
            1 if !others.is_empty() => self.lose_origin(&member, &others[0])?,
            2 if !others.is_empty() => self.refuse_dials(&member, &others)?,
            3 => self.interrupt_origin()?,
            _ => self.stop_and_erase()?,
        }
        self.await_health()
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
            self.faults.pass(2 * POLL_INTERVAL)?;
        }
        Ok(())
    }

    fn watch(
        &mut self,
        length: Duration,
        check: impl Fn(&Self) -> Result<(), String>,
    ) -> Result<(), String> {
        let scene = &self.stores.model.scene;
        let end = scene.now().after(length);
        while scene.now() < end {
            self.faults.pass(POLL_INTERVAL)?;
            check(self)?;
        }
        Ok(())
    }

    /// Waits until all nodes are ready, the redundancy is complete, and no attempt is unresolved.
    fn await_health(&mut self) -> Result<(), String> {
        let model = &self.stores.model;
        while !self.faults.is_idle() {
            self.faults.pass(POLL_INTERVAL)?;
        }
        self.faults.run.publish_seeds();
        self.faults.pass(model.last_delay_end.get().since(model.scene.now()))?;
        self.wait_until(FINISH_TIME_MAX, |drill| {
            drill.faults.run.check_agreement()?;
            drill.faults.run.check_each(check_ready)?;
            let report = redundancy::status(drill.faults, drill.stores).ok_or("no status")?;
            // A node that the status does not list yet is about to take partitions over.
            let is_settled = drill.stores.is_healthy(&report);
            if report.is_repair_complete && is_settled && report.backlog.unresolved == 0 {
                return Ok(());
            }
            Err(format!("the redundancy is not complete: {report:?}"))
        })
    }

    /// Every store must be released, and the remaining nodes must serve all keys before any is replaced.
    fn stop_and_erase(&mut self) -> Result<(), String> {
        let model = &self.stores.model;
        let stopping = stop::begin(self.faults, self.stores, StopPlan::MUST_ERASE);
        stopping.iter().for_each(|process| self.faults.keep_down(process.machine));
        while !stopping.iter().all(|process| process.has_ended(&model.scene)) {
            self.faults.pass(POLL_INTERVAL)?;
        }
        if stopping.len() == model.scene.scenario.nodes {
            model.count_fleet(FleetCount::ErasedClusters);
        } else if model.has_policy.get() {
            self.read_everything()?;
        }
        stopping.iter().for_each(|process| self.faults.allow_start(process.machine));
        Ok(())
    }

    fn read_everything(&mut self) -> Result<(), String> {
        let model = &self.stores.model;
        let client = Client::new(model, Rng::from_seed(self.faults.run.rng.next_u64()));
        let is_done = Rc::new(Cell::new(false));
        let flag = Rc::clone(&is_done);
        model.scene.spawn(async move {
            client.read_everything().await;
            flag.set(true);
        });
        self.wait_until(REACTION_TIME_MAX, |_| match is_done.get() {
            true => Ok(()),
            false => Err("not all keys can be read on the remaining nodes".to_owned()),
        })
    }

    /// The store must be reported as failed, and the logs that can do without it must leave it.
    fn hang_disk(&mut self, member: &Process, others: &[Rc<Process>]) -> Result<(), String> {
        partial::hang_disk(self.faults, self.stores, member.machine);
        self.faults.pass(HANG_NOTICE_TIME)?;
        redundancy::status(self.faults, self.stores);
        if !member.write_back.as_ref().is_some_and(|node| node.metrics().is_store_failed) {
            return Err(format!("the hung store of {member} is called healthy"));
        }
        let store = self.stores.id(member.machine);
        self.wait_until(REACTION_TIME_MAX, |drill| {
            drill.check_no_log("stays on a hung store", |log, term| {
                (1..others.len()).contains(&usize::from(log.tolerate))
                    && term.replicas.iter().any(|replica| replica.store == store)
            })
        })?;
        partial::end_hang(self.faults, self.stores, member.machine);
        Ok(())
    }

    /// The member must give up its logs and fail its readiness check, and all writes must reach the origin.
    fn lose_origin(&mut self, member: &Process, other: &Process) -> Result<(), String> {
        let model = &self.stores.model;
        partial::lose_origin(self.faults, self.stores, member);
        write_keys(self.faults, self.stores, other, model.scene.now());
        self.wait_until(REACTION_TIME_MAX, |drill| {
            drill.check_owns_nothing(member).map_err(|it| format!("without the origin, {it}"))?;
            if model.has_policy.get() && check_ready(member).is_ok() {
                return Err(format!("{member} is ready without the origin"));
            }
            Ok(())
        })?;
        self.flush_through(other)?;
        partial::regain_origin(self.stores, member);
        Ok(())
    }

    /// The other members must never declare each other dead, and must go on if the tolerance allows it.
    fn refuse_dials(&mut self, member: &Process, others: &[Rc<Process>]) -> Result<(), String> {
        let model = &self.stores.model;
        partial::refuse_dials(self.faults, self.stores, member);
        write_keys(self.faults, self.stores, &others[0], model.scene.now());
        self.watch(WATCH_TIME, |_| {
            for process in others {
                let members = process.cluster.status().members;
                let mut dead = members.iter().filter(|it| it.state == "dead");
                if let Some(it) = dead.find(|it| others.iter().any(|other| other.is_member(it))) {
                    return Err(format!("{process} takes the healthy {} for dead", it.name));
                }
            }
            Ok(())
        })?;
        if (1..others.len()).contains(&usize::from(model.scenario.tolerate)) {
            self.flush_through(&others[0])?;
        }
        partial::accept_dials(self.faults, member);
        Ok(())
    }

    /// An outage that all members see must move no partition, and make no member unready.
    fn interrupt_origin(&mut self) -> Result<(), String> {
        let (model, scene) = (&self.stores.model, &self.stores.model.scene);
        let revision = model.layout.borrow().revision;
        let check = |drill: &Self| {
            drill.faults.run.check_each(check_ready)?;
            drill.check_no_log("has moved because of an outage", |log, term| {
                log.name.is_none() && term.term > revision
            })
        };
        scene.note(|| format!("the origin is down for {WATCH_TIME:?}"));
        scene.origin_outages.update(|outages| outages + 1);
        self.watch(WATCH_TIME, check)?;
        scene.origin_outages.update(|outages| outages - 1);
        model.count_fleet(FleetCount::QuietOutages);
        self.watch(AFTERMATH_TIME, check)
    }

    fn flush_through(&mut self, process: &Process) -> Result<(), String> {
        if !self.stores.model.has_policy.get() {
            return Ok(());
        }
        self.wait_until(REACTION_TIME_MAX, |drill| {
            let node = process.write_back.clone().ok_or("the node has no write-back")?;
            call(drill.faults.run, async move |_| node.flush(None).await)
                .map_err(|error| format!("a flush through {process} fails: {error}"))
        })
    }

    fn check_owns_nothing(&self, process: &Process) -> Result<(), String> {
        let store = self.stores.id(process.machine);
        self.check_no_log("keeps its owner", |_, term| term.owner.store == store)
    }

    fn check_no_log(
        &self,
        what: &str,
        is_wrong: impl Fn(&LogEntry, &Term) -> bool,
    ) -> Result<(), String> {
        for (stream, log) in &self.stores.model.layout.borrow().logs {
            if log.active.as_ref().is_some_and(|term| is_wrong(log, term)) {
                return Err(format!("{stream:?} {what}: {log:?}"));
            }
        }
        Ok(())
    }
}
