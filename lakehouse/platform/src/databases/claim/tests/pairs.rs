//! The parts of the seeded test in which two things are active: a lake and its copy, or two starts in one lake.
//! A copy has its own bucket and volumes. Both lakes take every kind of step, and each must keep its own commits.

use std::pin::pin;
use std::sync::Arc;

use futures::FutureExt;
use futures::channel::oneshot;

use super::model::Machine;
use super::{Command, STEPS, Simulation, finish};
use crate::databases::claim::Host;
use crate::databases::ledger::Ledger;
use crate::shared::supervisor::protocol::LastRun;

/// Two lakes take turns. A new copy of either replaces the other, so there are also copies of copies.
pub(super) fn run_with_copies(mut active: Simulation) {
    let mut other: Option<Simulation> = None;
    let mut steps = 0;
    while steps < STEPS {
        let before = other.as_ref().map(Simulation::contents);
        for _ in 0..=active.rng.below(8) {
            active.step();
            steps += 1;
        }
        assert!(before == other.as_ref().map(Simulation::contents), "one lake has changed another");
        if active.rng.chance(1, 12) {
            other = active.copy_lake().or(other);
        }
        if let Some(other) = &mut other {
            std::mem::swap(&mut active, other);
        }
    }
}

impl Simulation {
    fn contents(&self) -> impl PartialEq + use<> {
        let (ledger, state) = (self.ledger(), self.world.state());
        (ledger, state.archives.clone(), state.volumes.clone(), state.detachments)
    }

    /// Copies the objects of a running database, which keeps running.
    fn copy_lake(&mut self) -> Option<Simulation> {
        let (machine, claim) = self.world.state().running.clone()?;
        self.send(machine, &claim);
        finish(Machine(&self.world, machine).flush_stream(&claim.archive)).unwrap();
        let original = Some((Arc::clone(&self.world), claim.archive));
        let copy = Simulation {
            method: self.method,
            acknowledged: self.acknowledged.clone(),
            protected: self.protected,
            ..Simulation::new(self.rng.next_u64(), original)
        };
        copy.put_ledger(Ledger { is_copy: true, ..self.ledger() });
        copy.world.state().archives.clone_from(&self.world.state().archives);
        copy.world.state().clock = self.world.state().clock;
        Some(copy)
    }

    /// One start stalls before its first or second write of the ledger. Meanwhile the other machine starts and commits.
    pub(super) fn overlap_starts(&mut self, machine: usize) {
        let (world, rival) = (Arc::clone(&self.world), 1 - machine);
        if self.rng.chance(1, 2) {
            let volume = self.copy_volume(machine, LastRun::CopiedMeanwhile);
            world.state().volumes[rival] = volume;
        }
        let [slow, fast] =
            [(); 2].map(|()| if self.rng.chance(1, 3) { Command::Recover } else { Command::Wake });
        let (resume, delay) = oneshot::channel();
        world.state().delays.push(delay);
        if self.rng.chance(1, 3) {
            world.state().delays.push(oneshot::channel().1);
        }
        let mut starting = pin!(slow.run(Machine(&world, machine), self.method));
        let early = starting.as_mut().now_or_never();
        world.state().delays.clear();
        if early.is_none() && self.start(rival, fast).is_ok() {
            let (_, winner) = world.state().running.clone().unwrap();
            self.commit(rival, &winner);
            drop(resume);
            assert!(finish(starting).is_err(), "both starts have succeeded");
            self.ledger().check_claim(&winner.id).expect("the loser has displaced the winner");
            return;
        }
        drop(resume);
        if let Ok(claim) = early.unwrap_or_else(|| finish(starting)) {
            self.check_and_open(machine, slow, claim).unwrap();
        }
    }
}
