//! A seeded test of the real decisions, on the `model` of two machines that share a bucket.
//!
//! It mixes commits with crashes, snapshots of volumes and of the bucket, second starts, copies of the lake, pruning,
//! deletions, recoveries and lost responses. A start must have every acknowledged commit, or refuse and name a command
//! that works. Only a recovery may lose commits, only unarchived ones, and it must warn of that.
//! `pairs` has the steps in which two lakes or two starts are active at once.

mod model;
mod pairs;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt;
use nilas_base::Rng;
use object_store::memory::InMemory;

use self::model::{Data, Machine, Objects, World};
use super::planted::{Bug, PLANTED};
use super::*;
use crate::databases::options::Options;
use crate::shared::document::Documents;
use crate::shared::supervisor::protocol::LastRun;

const SEEDS: u64 = 75;
const LONG_SEEDS: u64 = 1500;
const STEPS: usize = 80;

#[derive(Clone, Copy, Debug)]
enum Command {
    Wake,
    Recover,
    KeepDirectory,
}

impl Command {
    async fn run(self, host: Machine<'_>, method: Method) -> Result<Claim> {
        let (mut claim, ledger) = (Claim::new(method), host.read_ledger().await?);
        match self {
            Command::Wake => claim.wake(&host, &ledger).await,
            Command::Recover => claim.recover(&host, &ledger).await,
            Command::KeepDirectory => claim.keep_directory(&host, &ledger).await,
        }?;
        Ok(claim)
    }
}

/// One lake, and what its clients have been promised.
struct Simulation {
    world: Arc<World>,
    rng: Rng,
    method: Method,
    acknowledged: Vec<u64>,
    /// How many of them have left their directory.
    protected: usize,
    volume_snapshot: BTreeMap<u64, Data>,
    bucket_snapshot: Option<(Ledger, BTreeMap<u64, Objects>)>,
}

fn finish<T>(work: impl Future<Output = T>) -> T {
    work.now_or_never().expect("the model never waits")
}

fn time(clock: u64) -> Timestamp {
    Timestamp::from_second(clock as i64).unwrap()
}

fn simulate(seed: u64) {
    pairs::run_with_copies(with_new_database(seed));
}

fn with_new_database(seed: u64) -> Simulation {
    let mut simulation = Simulation::new(seed, None);
    let options: Options = serde_json::from_str(r#"{"name": "app"}"#).unwrap();
    let claim = Claim::new(simulation.method);
    simulation.put_ledger(Ledger::new(&options.into_record().unwrap(), &claim.id));
    simulation.world.state().volumes[0].insert(1, Data::default());
    simulation.open(0, claim).unwrap();
    simulation
}

impl Simulation {
    fn new(seed: u64, original: Option<(Arc<World>, Archive)>) -> Simulation {
        let documents = Documents::for_test(Arc::new(InMemory::new()));
        Simulation {
            world: Arc::new(World { documents, state: Default::default(), original }),
            rng: Rng::from_seed(seed),
            method: Method::Archiving,
            acknowledged: Vec::new(),
            protected: 0,
            volume_snapshot: BTreeMap::new(),
            bucket_snapshot: None,
        }
    }

    fn step(&mut self) {
        let running = self.world.state().running.clone();
        match running {
            Some((machine, claim)) => self.step_awake(machine, &claim),
            None if self.ledger().is_copy => {
                self.start(0, Command::Wake).expect("a copy wakes by itself");
            }
            None => self.step_asleep(),
        }
        self.world.state().faults = None;
    }

    fn step_awake(&mut self, machine: usize, claim: &Claim) {
        match self.rng.below(16) {
            0..=4 => self.commit(machine, claim),
            5 => self.send(machine, claim),
            6 => self.back_up_and_prune(machine, claim),
            7 | 12 => {
                self.volume_snapshot = self.copy_volume(machine, LastRun::CopiedMeanwhile);
                self.world.state().volumes[1 - machine].clone_from(&self.volume_snapshot);
            }
            8 => self.snapshot_bucket(),
            9 => self.start_twin(machine, claim),
            10 => {
                // Only this directory can make up for what the bucket loses, so it runs next.
                self.end(machine, claim);
                self.damage_bucket(claim);
                self.check_deletion(machine);
                self.revive(machine);
            }
            _ => {
                self.allow_faults();
                self.end(machine, claim);
            }
        }
    }

    fn step_asleep(&mut self) {
        let machine = self.rng.below(2) as usize;
        match self.rng.below(16) {
            0 | 1 => self.volume_snapshot = self.copy_volume(machine, LastRun::CopiedMeanwhile),
            2 | 3 => self.world.state().volumes[machine].clone_from(&self.volume_snapshot),
            4 => self.snapshot_bucket(),
            5 => self.method = [Method::Archiving, Method::Streaming][machine],
            6 => self.check_deletion(machine),
            choice @ 7..=11 => {
                self.allow_faults();
                let _ =
                    self.start(machine, if choice == 7 { Command::Recover } else { Command::Wake });
            }
            12 | 13 => self.overlap_starts(machine),
            _ => self.revive(machine),
        }
    }

    fn allow_faults(&mut self) {
        let faults = Rng::from_seed(self.rng.next_u64());
        self.world.state().faults = self.rng.chance(1, 2).then_some(faults);
    }

    fn ledger(&self) -> Ledger {
        finish(self.world.ledger().read()).unwrap().unwrap()
    }

    fn put_ledger(&self, ledger: Ledger) {
        finish(self.world.ledger().update(|_| Ok(ledger.clone()))).unwrap();
    }

    fn has_all_commits(&self, wal: &[u64]) -> bool {
        self.acknowledged.iter().all(|commit| wal.contains(commit))
    }

    fn start(&mut self, machine: usize, command: Command) -> Result<()> {
        let claim = finish(command.run(Machine(&self.world, machine), self.method))?;
        self.check_and_open(machine, command, claim)
    }

    fn check_and_open(&mut self, machine: usize, command: Command, claim: Claim) -> Result<()> {
        let wal = self.world.state().data(machine, claim.generation).wal.clone();
        if claim.warning.is_some() {
            self.acknowledged.truncate(self.protected);
        }
        assert!(self.has_all_commits(&wal), "{command:?} has lost commits");
        self.open(machine, claim)
    }

    fn open(&mut self, machine: usize, claim: Claim) -> Result<()> {
        if claim.archive.backups.is_empty() {
            let (began_at, host) =
                (self.store_backup(machine, &claim), Machine(&self.world, machine));
            finish(claim.enter_archive(&host, began_at, Position::default()))?;
        }
        assert!(self.world.state().running.replace((machine, claim)).is_none(), "two servers");
        Ok(())
    }

    /// Does what the refusals say. Given a choice, the user keeps a directory only if it has all commits.
    fn revive(&mut self, machine: usize) {
        let mut command = Command::Wake;
        for _ in 0..3 {
            let Err(error) = self.start(machine, command) else { return };
            assert!(error.message.contains("`nilas db recover`"), "{error}");
            command = Command::Recover;
            if error.message.contains("--keep-directory") {
                let volume = &mut self.world.state().volumes[machine];
                match volume.values().rfind(|data| data.runs.is_some()) {
                    Some(data) if self.has_all_commits(&data.wal) => {
                        command = Command::KeepDirectory
                    }
                    _ => volume.clear(),
                }
            }
        }
        panic!("the commands that the refusals name do not work");
    }

    fn commit(&mut self, machine: usize, claim: &Claim) {
        self.world.state().append(machine, claim.generation);
        self.acknowledged.push(self.world.state().clock);
        if claim.archive.method == Method::Streaming {
            self.send(machine, claim);
        }
    }

    fn send(&mut self, machine: usize, claim: &Claim) {
        let mut state = self.world.state();
        let data = state.data(machine, claim.generation);
        let unsent: Vec<_> = data.wal.iter().copied().enumerate().skip(data.sent).collect();
        data.sent = data.wal.len();
        let objects = state.archives.entry(claim.archive.number).or_default();
        objects.log.extend(unsent);
        if claim.archive.method == Method::Archiving {
            objects.flush();
        }
        if state.running.is_some() {
            self.protected = self.acknowledged.len();
        }
    }

    fn checkpoint(&mut self, machine: usize, claim: &Claim) -> Vec<u64> {
        let wal = self.world.state().append(machine, claim.generation).wal.clone();
        self.world.state().data(machine, claim.generation).checkpoint = wal.len();
        self.send(machine, claim);
        wal
    }

    fn store_backup(&mut self, machine: usize, claim: &Claim) -> Timestamp {
        let wal = self.checkpoint(machine, claim);
        let mut state = self.world.state();
        let now = time(state.clock);
        let objects = state.archives.entry(claim.archive.number).or_default();
        objects.flush();
        objects.backups.insert(now, wal);
        now
    }

    fn back_up_and_prune(&mut self, machine: usize, claim: &Claim) {
        let now = self.store_backup(machine, claim);
        let start = time(self.rng.below(now.as_second() as u64 + 5));
        let was_restorable = self.ledger().backups().any(|it| it <= start);
        let host = Machine(&self.world, machine);
        let pruned = finish(claim.update(&host, |ledger| {
            ledger.current_mut()?.backups.push(now);
            ledger.prune(start);
            Ok(())
        }));
        let pruned = pruned.unwrap();
        finish(host.delete_unlisted(&pruned)).unwrap();
        if was_restorable {
            let archive = pruned.archive_at(start).expect("a retained time has an archive");
            assert!(archive.backups[0] <= start);
            assert!(self.world.state().archives.contains_key(&archive.number));
        }
    }

    /// A clean stop, a crash of Postgres, or a kill of the whole platform.
    fn end(&mut self, machine: usize, claim: &Claim) {
        let how = self.rng.below(3);
        let stopped = (how == 0).then(|| Stopped {
            checkpoint: self.checkpoint(machine, claim).len() as u64,
            has_unarchived_wal: false,
        });
        self.world.state().running = None;
        if how < 2 {
            self.world.state().data(machine, claim.generation).is_open = false;
            let _ = finish(claim.release(&Machine(&self.world, machine), stopped.as_ref()));
        }
    }

    fn copy_volume(&self, machine: usize, if_open: LastRun) -> BTreeMap<u64, Data> {
        let mut copy = self.world.state().volumes[machine].clone();
        copy.values_mut().filter(|data| data.is_open).for_each(|data| data.last = if_open);
        copy
    }

    fn snapshot_bucket(&mut self) {
        self.bucket_snapshot = Some((self.ledger(), self.world.state().archives.clone()));
    }

    fn damage_bucket(&mut self, claim: &Claim) {
        self.protected = 0;
        let Some((ledger, archives)) = self.bucket_snapshot.take() else {
            self.world.state().archives.entry(claim.archive.number).or_default().backups.clear();
            return;
        };
        self.put_ledger(ledger);
        self.world.state().archives = archives;
    }

    /// Nothing that the other machine does, even with a clone of the disk, may disturb a running server.
    fn start_twin(&mut self, machine: usize, claim: &Claim) {
        let twin = 1 - machine;
        let own = self.world.state().volumes[twin].clone();
        if self.rng.chance(1, 2) {
            let clone = self.copy_volume(machine, LastRun::Unknown);
            self.world.state().volumes[twin] = clone;
        }
        for command in [Command::Wake, Command::Recover, Command::KeepDirectory] {
            assert!(self.start(twin, command).is_err());
        }
        let ledger = self.ledger();
        ledger.check_claim(&claim.id).unwrap();
        let deletion = finish(coverage(&Machine(&self.world, twin), &ledger));
        assert!(matches!(deletion, Ok(Coverage::Pending) | Err(_)), "a twin may delete it");
        self.world.state().volumes[twin] = own;
    }

    /// If a deletion would give no warning, a restore must have every commit.
    fn check_deletion(&self, machine: usize) {
        let ledger = self.ledger();
        if finish(coverage(&Machine(&self.world, machine), &ledger)).unwrap() == Coverage::Complete
        {
            let restored = self.world.state().archives[&ledger.current().unwrap().number].replay();
            assert!(
                restored.is_some_and(|it| self.has_all_commits(&it)),
                "a deletion loses commits"
            );
        }
    }
}

fn first_failure(seeds: u64) -> Option<u64> {
    (0..seeds).find(|seed| std::panic::catch_unwind(|| simulate(*seed)).is_err())
}

#[test]
fn a_database_wakes_with_every_commit_or_names_a_command_that_works() {
    assert_eq!(first_failure(SEEDS), None, "this seed fails");
}

#[test]
#[ignore = "long"]
fn no_commit_is_lost_with_many_more_seeds() {
    assert_eq!(first_failure(LONG_SEEDS), None, "this seed fails");
}

#[test]
fn a_disk_that_may_be_a_snapshot_of_a_crashed_server_wakes_with_a_warning() {
    for (machine, warnings) in [(0, 0), (1, 1)] {
        let mut simulation = with_new_database(0);
        let snapshot = simulation.copy_volume(0, LastRun::Unknown);
        simulation.world.state().volumes[1] = snapshot;
        simulation.world.state().running = None;
        simulation.start(machine, Command::Wake).unwrap();
        assert_eq!(simulation.world.state().warnings.len(), warnings);
    }
}

#[test]
fn each_planted_bug_is_found() {
    use Bug::*;
    for bug in [
        RunsIgnored,
        LiveCopyTrusted,
        ReplacedGenerationStarted,
        GapContinued,
        NoRollCall,
        OriginalDetached,
        StaleClaim,
    ] {
        PLANTED.set(Some(bug));
        let failure = first_failure(LONG_SEEDS);
        PLANTED.set(None);
        assert!(failure.is_some(), "{bug:?} was not found");
    }
}
