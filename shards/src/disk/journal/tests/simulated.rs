//! Random use of a journal on a simulated disk. Each run ends with a clean stop, a kill or a power
//! failure, possibly while the journal is being opened. Segments are damaged between runs, or the
//! disk returns faults. A power failure alone must never lose a durable entry.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use nilas_base::Rng;

use super::bench::{OFFSET, OWNER, PAGE, Replay, SEGMENT_PAGES, SEGMENTS, place};
use super::model::{History, spawn_users};
use crate::disk::journal::{Damage, Journal, JournalConfig};
use crate::io::file::File;
use crate::ring::simulated::{DiskCondition, SimulatedWorld};
use crate::runtime::reactor::Reactor;

/// Seeds per scenario. The search for an injected bug may use more, because it stops at the first
/// failure.
const SEEDS: u64 = 500;
const LIVES: u64 = 6;
const SEGMENT_BYTES: usize = (SEGMENT_PAGES * PAGE) as usize;

/// The faults in addition to stops, kills and power failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trouble {
    Nothing,
    /// One segment at a time is damaged between runs.
    Damage,
    /// The disk has occasional faults of one kind.
    DiskFaults,
    /// Many writes are misdirected.
    Misdirection,
}

impl Trouble {
    /// Whether the fault can occur at any time, so that damage is always allowed.
    fn is_constant(self) -> bool {
        matches!(self, Trouble::DiskFaults | Trouble::Misdirection)
    }
}

/// The number of opens with each result.
#[derive(Default, Debug)]
struct Tally {
    whole: u64,
    entries: u64,
    fresh: u64,
    void: u64,
    damaged: u64,
    interrupted: u64,
}

struct Scenario {
    seed: u64,
    trouble: Trouble,
    rng: Rng,
    world: SimulatedWorld,
    file: File,
    history: History,
    /// The area's content at the end of each run.
    older: Vec<Vec<u8>>,
    /// Whether an open has completed, so that the area is no longer fresh.
    has_begun: bool,
    /// Whether a fault has occurred that allows a report of damage.
    is_spoilt: bool,
    /// Whether the last run failed and voided the journal.
    is_void: bool,
    /// Whether segments were swapped. Swapping twice would revert the area, so it is done once.
    is_exchanged: bool,
    tally: Tally,
}

impl Scenario {
    fn new(seed: u64, trouble: Trouble) -> Scenario {
        let world = SimulatedWorld::new(seed);
        let file = world.create_file(OFFSET + (SEGMENTS + 1) * SEGMENT_PAGES * PAGE);
        Scenario {
            seed,
            trouble,
            rng: Rng::from_seed(seed),
            older: vec![vec![0; SEGMENTS as usize * SEGMENT_BYTES]],
            world,
            file,
            history: History::default(),
            has_begun: false,
            is_spoilt: trouble.is_constant(),
            is_void: false,
            is_exchanged: false,
            tally: Tally::default(),
        }
    }

    fn run(mut self) -> Result<Tally, String> {
        for life in 0..LIVES {
            let at = format!("seed {} life {life} with {:?}", self.seed, self.trouble);
            self.live().map_err(|wrong| format!("{at}: {wrong}"))?;
            self.spoil();
        }
        Ok(self.tally)
    }

    fn live(&mut self) -> Result<(), String> {
        self.set_condition();
        let reactor = self.world.reactor();
        let opened = self.open(&reactor);
        let Some((journal, replay)) = opened else {
            self.tally.interrupted += 1;
            self.end(&reactor);
            return Ok(());
        };
        self.take(&replay)?;
        spawn_users(&journal, &self.history, &mut self.rng);
        let micros = if self.rng.chance(1, 2) { 5_000 } else { 200_000 };
        self.world.run_for(Duration::from_micros(self.rng.below(micros)));
        if self.rng.chance(1, 4) {
            self.world.block_on(self.history.flush(&journal));
        }
        self.is_spoilt |= journal.has_failed();
        self.is_void = journal.usage().is_void;
        drop(journal);
        self.end(&reactor);
        Ok(())
    }

    /// Opens the journal. Returns `None` if the open is interrupted.
    fn open(&mut self, reactor: &Reactor) -> Option<(Journal, Replay)> {
        let opened = Rc::new(RefCell::new(None));
        let (file, place) = (self.file.clone(), place(SEGMENTS));
        let config = JournalConfig { reactor: reactor.clone(), file, place, owner: OWNER };
        let slot = Rc::clone(&opened);
        reactor.spawn(async move {
            let result = super::bench::open(config).await;
            *slot.borrow_mut() = Some(result);
        });
        if self.rng.chance(1, 5) {
            self.world.run_for(Duration::from_micros(self.rng.below(10_000)));
        } else {
            while opened.borrow().is_none() && self.world.step() {}
        }
        opened.take()
    }

    fn take(&mut self, replay: &Replay) -> Result<(), String> {
        self.history.take(replay)?;
        let is_allowed = match replay {
            Replay::Whole(entries) => {
                self.tally.whole += 1;
                self.tally.entries += entries.len() as u64;
                !self.is_void
            }
            Replay::Fresh => {
                self.tally.fresh += 1;
                !self.has_begun
            }
            Replay::Another => false,
            // A full log is voided without any damage.
            Replay::Damaged(Damage::Void) => {
                self.tally.void += 1;
                true
            }
            Replay::Damaged(_) => {
                self.tally.damaged += 1;
                self.is_spoilt
            }
        };
        self.has_begun = true;
        self.is_spoilt = self.trouble.is_constant();
        if is_allowed { Ok(()) } else { Err(format!("it may not be {replay:?}")) }
    }

    /// Ends a run by killing the process, with or without a power failure.
    fn end(&mut self, reactor: &Reactor) {
        self.world.remove_reactor(reactor);
        if self.rng.chance(2, 3) {
            self.world.crash_disk(&self.file);
        }
    }

    fn set_condition(&mut self) {
        let one_in = Some(20 + self.rng.below(400));
        let mut condition = DiskCondition {
            alignment_bytes: PAGE as usize,
            short_read_one_in: Some(10),
            short_write_one_in: Some(10),
            ..DiskCondition::default()
        };
        if self.trouble == Trouble::Misdirection {
            condition.misdirected_write_one_in = Some(2 + self.rng.below(4));
        }
        if self.trouble == Trouble::DiskFaults {
            let faults = [
                &mut condition.read_error_one_in,
                &mut condition.write_error_one_in,
                &mut condition.sync_error_one_in,
                &mut condition.no_space_one_in,
                &mut condition.flip_one_in,
                &mut condition.rot_one_in,
                &mut condition.misdirected_read_one_in,
                &mut condition.misdirected_write_one_in,
            ];
            let which = self.rng.below(faults.len() as u64) as usize;
            *faults.into_iter().nth(which).expect("one of them") = one_in;
        }
        self.world.set_disk(&self.file, condition);
    }

    fn area(&self) -> Vec<u8> {
        let length = SEGMENTS as usize * SEGMENT_BYTES;
        self.world.disk_bytes(&self.file)[OFFSET as usize..][..length].to_vec()
    }

    fn put(&self, segment: u64, bytes: &[u8]) {
        let offset = OFFSET + segment * SEGMENT_BYTES as u64;
        self.world.overwrite_disk(&self.file, offset, bytes);
    }

    /// Sometimes damages one segment or swaps two, but not again before that was detected.
    fn spoil(&mut self) {
        let area = self.area();
        if self.trouble == Trouble::Damage && !self.is_spoilt && self.rng.chance(1, 2) {
            self.is_spoilt = true;
            let number = self.rng.below(SEGMENTS);
            let of = |area: &[u8], number: u64| {
                area[number as usize * SEGMENT_BYTES..][..SEGMENT_BYTES].to_vec()
            };
            let mut segment = of(&area, number);
            match self.rng.below(4) {
                0 => {
                    let at = self.rng.below(SEGMENT_BYTES as u64) as usize;
                    segment[at] ^= 1 << self.rng.below(8);
                }
                1 => segment[self.rng.below(SEGMENT_BYTES as u64) as usize..].fill(0),
                2 if !self.is_exchanged => {
                    self.is_exchanged = true;
                    let other = self.rng.below(SEGMENTS);
                    self.put(other, &segment);
                    segment = of(&area, other);
                }
                _ => {
                    let older = self.rng.below(self.older.len() as u64) as usize;
                    segment = of(&self.older[older], number);
                }
            }
            self.put(number, &segment);
        }
        self.older.push(area);
    }
}

fn run_all(trouble: Trouble, seeds: u64) -> Result<Tally, String> {
    let mut all = Tally::default();
    for seed in 0..seeds {
        let tally = Scenario::new(seed, trouble).run()?;
        all.whole += tally.whole;
        all.entries += tally.entries;
        all.fresh += tally.fresh;
        all.void += tally.void;
        all.damaged += tally.damaged;
        all.interrupted += tally.interrupted;
    }
    Ok(all)
}

fn tally(trouble: Trouble, seeds: u64) -> Tally {
    match run_all(trouble, seeds) {
        Ok(tally) => tally,
        Err(wrong) => panic!("{wrong}"),
    }
}

fn simulated_loss_of_power_costs_nothing_durable_and_is_no_damage(seeds: u64) {
    let all = tally(Trouble::Nothing, seeds);
    assert_eq!(all.damaged, 0);
    assert!(all.whole > 3 * seeds && all.entries > 50 * seeds, "{all:?}");
    assert!(all.interrupted > seeds / 4 && all.void < all.whole / 20, "{all:?}");
}

fn simulated_damage_to_a_segment_loses_all_or_nothing(seeds: u64) {
    let all = tally(Trouble::Damage, seeds);
    assert!(all.whole > 2 * seeds && all.damaged > seeds / 4, "{all:?}");
}

fn simulated_a_faulty_disk_loses_all_or_nothing(seeds: u64) {
    let all = tally(Trouble::DiskFaults, seeds);
    assert!(all.whole > seeds && all.damaged > seeds / 20 && all.void > seeds / 10, "{all:?}");
}

/// A batch and its ledger are both misdirected, so that their pages hold valid old data.
fn simulated_misdirected_writes_are_never_acknowledged(seeds: u64) {
    let all = tally(Trouble::Misdirection, seeds);
    assert!(all.whole > 0 && all.void > seeds / 10, "{all:?}");
}

/// Appends without checkpoints, and kills the process when the log is reported full or after `steps_max` steps.
/// Returns the steps taken and what the next opening finds.
fn fill_and_kill(steps_max: u64) -> (u64, Replay) {
    let Scenario { world, file, .. } = Scenario::new(0, Trouble::Nothing);
    let open = |reactor: &Reactor| {
        let (reactor, file, place) = (reactor.clone(), file.clone(), place(SEGMENTS));
        world.block_on(super::bench::open(JournalConfig { reactor, file, place, owner: OWNER }))
    };
    let reactor = world.reactor();
    let (journal, _) = open(&reactor);
    let writer = journal.clone();
    reactor.spawn(async move { while writer.append_durably(&[&[7; 100]]).await.is_ok() {} });
    let mut steps = 0;
    while steps < steps_max && !journal.usage().is_full {
        world.step();
        steps += 1;
    }
    drop(journal);
    world.remove_reactor(&reactor);
    (steps, open(&world.reactor()).1)
}

/// A kill can fall between the writes that void the area, so `has_failed` comes too late to explain a void journal.
#[test]
fn simulated_a_full_log_is_reported_before_the_area_is_voided() {
    let (steps, replay) = fill_and_kill(100_000);
    assert_eq!(replay, Replay::Damaged(Damage::Void));
    let (_, replay) = fill_and_kill(steps - 1);
    assert!(matches!(replay, Replay::Whole(_)), "{replay:?}");
}

macro_rules! with_few_and_many_seeds {
    ($($name:ident)*) => {
        mod few_seeds {
            $(#[test] fn $name() { super::$name(super::SEEDS / 5); })*
        }
        mod many_seeds {
            $(#[test] #[ignore = "long"] fn $name() { super::$name(super::SEEDS); })*
        }
    };
}

with_few_and_many_seeds! {
    simulated_loss_of_power_costs_nothing_durable_and_is_no_damage
    simulated_damage_to_a_segment_loses_all_or_nothing
    simulated_a_faulty_disk_loses_all_or_nothing
    simulated_misdirected_writes_are_never_acknowledged
}

/// Injected bugs that the simulations above must detect.
#[cfg(any(debug_assertions, feature = "mutations"))]
mod mutated {
    use super::*;
    use crate::mutation::{JournalMutation, plant_in_journal};

    fn is_found(mutation: JournalMutation, trouble: Trouble) {
        plant_in_journal(Some(mutation));
        let result = run_all(trouble, 10 * SEEDS);
        plant_in_journal(None);
        assert!(result.is_err(), "{mutation:?} is not found: {result:?}");
    }

    #[test]
    fn simulated_a_ledger_before_the_sync_of_its_batches_is_found() {
        is_found(JournalMutation::LedgerBeforeSync, Trouble::Nothing);
    }

    #[test]
    fn simulated_gaps_that_are_ignored_are_found() {
        is_found(JournalMutation::GapsIgnored, Trouble::Damage);
    }

    #[test]
    fn simulated_a_sequence_that_is_ignored_is_found() {
        is_found(JournalMutation::SequenceIgnored, Trouble::Nothing);
    }

    #[test]
    fn simulated_places_that_are_used_again_too_early_are_found() {
        is_found(JournalMutation::ReusedBeforeLedger, Trouble::Nothing);
    }
}
