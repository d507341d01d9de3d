//! Many seeds, on a few threads: each run is one thread's own, so they do not disturb each other. A
//! run that panics is a violation like any other.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::Once;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use nilas_base::Clock;
use nilas_shards::mutation::ReshardMutation;

use crate::device::DeviceCounts;
use crate::flood;
use crate::mistake::{Mistake, plant};
use crate::run::{Outcome, run};
use crate::scenario::DeviceShare;

/// Which seeds, and how.
#[derive(Clone, Copy, Debug)]
pub struct Batch {
    /// The first.
    pub first_seed: u64,
    /// How many at least.
    pub seeds: u64,
    /// For how long at least.
    pub time: Duration,
    /// On how many threads.
    pub threads: usize,
    /// Which of them have a cache device.
    pub devices: DeviceShare,
    /// With which mistake; the season ends when it is found.
    pub mistake: Option<Mistake>,
}

/// What a season came to.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// Seeds played.
    pub seeds: u64,
    /// Answers judged.
    pub answers: u64,
    /// Seeds in which something was wrong, in order.
    pub wrong_seeds: BTreeSet<u64>,
    /// The lowest of them.
    pub first_wrong: Option<Outcome>,
    /// What became of the cache devices.
    pub device: DeviceCounts,
    /// How long it took.
    pub seconds: f64,
}

/// Plays a season.
pub fn play(season: &Batch) -> Tally {
    play_each(season, |seed| one(seed, season.devices, season.mistake, false))
}

/// Runs the seeds of a batch with `run_seed`.
pub(crate) fn play_each(season: &Batch, run_seed: impl Fn(u64) -> Outcome + Sync) -> Tally {
    play_until(season, season.mistake.is_some(), run_seed)
}

/// The same, but `stops_when_wrong` says whether the first violation ends the batch.
pub fn play_until(
    season: &Batch,
    stops_when_wrong: bool,
    run_seed: impl Fn(u64) -> Outcome + Sync,
) -> Tally {
    let clock = Clock::system();
    let start = clock.now();
    let (next, found) = (AtomicU64::new(0), AtomicBool::new(false));
    let tally = Mutex::new(Tally::default());
    std::thread::scope(|scope| {
        for _ in 0..season.threads {
            scope.spawn(|| {
                while !found.load(Ordering::Relaxed) {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= season.seeds && clock.now().since(start) >= season.time {
                        return;
                    }
                    let outcome = run_seed(season.first_seed + number);
                    let is_found = stops_when_wrong && !outcome.violations.is_empty();
                    found.fetch_or(is_found, Ordering::Relaxed);
                    tally.lock().expect("nobody panics with it").add(outcome);
                }
            });
        }
    });
    let mut tally = tally.into_inner().expect("nobody panics with it");
    tally.seconds = clock.now().since(start).as_secs_f64();
    tally
}

/// Plays one seed with a mistake planted, or none.
pub fn one(
    seed: u64,
    devices: DeviceShare,
    mistake: Option<Mistake>,
    keeps_journal: bool,
) -> Outcome {
    let play = || {
        if flood::is_flood(seed) {
            flood::run(seed)
        } else {
            run(seed, devices, keeps_journal, false)
        }
    };
    catch_panic(seed, mistake, play)
}

/// Plays one seed in which the shard count changes at restarts.
pub fn one_resharding(
    seed: u64,
    devices: DeviceShare,
    mutation: Option<ReshardMutation>,
    keeps_journal: bool,
) -> Outcome {
    ReshardMutation::plant(mutation);
    let outcome = catch_panic(seed, None, || run(seed, devices, keeps_journal, true));
    ReshardMutation::plant(None);
    outcome
}

/// Runs `play` with a planted fault or none, and turns a panic into a violation.
pub(crate) fn catch_panic(
    seed: u64,
    mistake: Option<Mistake>,
    play: impl FnOnce() -> Outcome,
) -> Outcome {
    plant(mistake);
    listen_to_panics();
    PANIC.take();
    let outcome = catch_unwind(AssertUnwindSafe(play)).unwrap_or_else(|_| {
        let said = PANIC.take().unwrap_or_default();
        Outcome {
            seed,
            violations: vec![format!("panic: {said}")],
            trace_hash: 0,
            answers: 0,
            device: DeviceCounts::default(),
            journal: Vec::new(),
        }
    });
    plant(None);
    outcome
}

thread_local! {
    /// What the last panic on this thread said, and whether runs on it are listened to.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Keeps what a run's panic says instead of printing it.
fn listen_to_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let thread = std::thread::current();
            if thread.name().is_some() {
                before(panic);
            }
            PANIC.replace(Some(panic.to_string()));
        }));
    });
}

impl Tally {
    fn add(&mut self, outcome: Outcome) {
        self.seeds += 1;
        self.answers += outcome.answers;
        self.device.add(&outcome.device);
        if outcome.violations.is_empty() {
            return;
        }
        self.wrong_seeds.insert(outcome.seed);
        if self.first_wrong.as_ref().is_none_or(|first| outcome.seed < first.seed) {
            self.first_wrong = Some(outcome);
        }
    }
}
