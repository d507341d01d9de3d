//! A flood: many clients read thousands of distinct keys under thousands of `data/` folders, while listings are slow and
//! the limits on calls between shards may be tiny. No read may hang or wait for a listing, and background work must stay
//! bounded and come to an end. One seed in [`ONE_SEED_IN`] plays a flood instead of a `run`.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use nilas_base::Rng;

use crate::client::{Connection, Pace};
use crate::device::DeviceCounts;
use crate::judge::Leniency;
use crate::key::{Key, Nature, UUID};
use crate::node::{NodeShape, reads_over_http};
use crate::run::Outcome;
use crate::stage::{FAIR, Stage, Wiring, small_shape};
use crate::watch::When;

/// How often a seed is a flood, which takes as long as about twenty other seeds.
pub(crate) const ONE_SEED_IN: u64 = 256;

const CLIENTS: usize = 32;
/// More than the node queues for a listing, and more than its calls in flight.
const FOLDERS: usize = 3000;
/// One folder in this many belongs to a table.
const TABLE_ONE_IN: usize = 10;
/// A read that queues behind all other clients takes a small fraction of this.
const READ_TIME_MAX: Duration = Duration::from_secs(5);
/// Tasks that a client may cause on one shard: its connection, its origin request and the two ends of its fill.
const TASKS_PER_CLIENT_MAX: usize = 4;
/// Long enough for every queued listing, and for the node to notice that its calls are blocked.
const SETTLE_TIME: Duration = Duration::from_secs(300);

/// Whether a seed plays a flood.
pub(crate) fn is_flood(seed: u64) -> bool {
    seed % ONE_SEED_IN == ONE_SEED_IN - 1
}

/// What varies between floods.
#[derive(Clone, Copy, Debug)]
pub struct Flood {
    /// Seeds the network and the origin.
    pub seed: u64,
    /// Shards of the node.
    pub shards: u16,
    /// Calls in flight on each lane between two shards.
    pub calls_max: usize,
    /// How long a listing takes.
    pub listing_delay: Duration,
}

/// Plays the flood of a seed.
pub(crate) fn run(seed: u64) -> Outcome {
    let mut rng = Rng::from_seed(seed);
    let shards = 1 + rng.below(3) as u16;
    let calls_max = [1, 2, 8, usize::MAX][rng.below(4) as usize];
    let listing_delay = Duration::from_millis([30, 20_000][rng.below(2) as usize]);
    Flood { seed, shards, calls_max, listing_delay }.play()
}

impl Flood {
    /// Plays it to its end.
    pub fn play(self) -> Outcome {
        let shape = NodeShape { shards: self.shards, seed: self.seed, ..small_shape() };
        let has_front = reads_over_http(self.seed);
        let wiring = Wiring { calls_max: self.calls_max, has_front, ..Wiring::DEFAULT };
        let stage = Rc::new(Stage::build(&shape, keys(), FAIR, wiring));
        let key_count = stage.history.borrow().keys.len();
        for key in 0..key_count {
            stage.write(key, 100);
        }
        stage.world.run_for(Duration::from_millis(1));
        let idle_tasks = tasks(&stage);

        stage.origin.listing_delay.set(self.listing_delay);
        let (served, clients) = (Rc::new(Cell::new(0)), Rc::new(()));
        for client in 0..CLIENTS {
            let (reading, served, running) =
                (Rc::clone(&stage), Rc::clone(&served), Rc::clone(&clients));
            stage.reactor.spawn(async move {
                read_folders(&reading, client, &served).await;
                drop(running);
            });
        }
        let mut peak_tasks = 0;
        while Rc::strong_count(&clients) > 1 && stage.world.step() {
            peak_tasks = tasks(&stage).into_iter().fold(peak_tasks, usize::max);
        }
        stage.origin.listing_delay.set(Duration::ZERO);
        stage.world.run_for(SETTLE_TIME);

        let mut violations = stage.history.borrow().violations.clone();
        violations.extend(check_settled(&stage, &idle_tasks, peak_tasks));
        Outcome {
            seed: self.seed,
            violations,
            trace_hash: stage.world.trace_hash(),
            answers: served.get(),
            device: DeviceCounts::default(),
            journal: vec![format!("{self:?}")],
        }
    }
}

/// One object in each folder, followed by the metadata of the tables, which no client reads.
fn keys() -> Vec<Key> {
    let data = (0..FOLDERS).map(|folder| {
        let nature = if folder % TABLE_ONE_IN == 0 { Nature::TableData } else { Nature::Mutable };
        Key { name: format!("{folder}/data/{UUID}.parquet"), nature }
    });
    let metadata = (0..FOLDERS).step_by(TABLE_ONE_IN).map(|folder| Key {
        name: format!("{folder}/metadata/00001-{UUID}.metadata.json"),
        nature: Nature::Immutable,
    });
    data.chain(metadata).collect()
}

/// Reads one client's share of the folders, and stops at the first read that fails.
async fn read_folders(stage: &Stage, client: usize, served: &Cell<u64>) {
    let mut connection = Connection::open(&stage.reactor).await.expect("the node listens");
    for key in (client..FOLDERS).step_by(CLIENTS) {
        let request = (key, stage.ask("GET", key));
        let read = stage.read_on(&mut connection, request, Pace::FAST, Leniency::NONE);
        let problem = match stage.reactor.timeout(READ_TIME_MAX, read).await {
            Ok(Some(response)) if response.is_whole => {
                served.set(served.get() + 1);
                continue;
            }
            Ok(_) => "was cut off",
            Err(_) => "hangs",
        };
        return stage.history.borrow_mut().violation(format!("the read of key {key} {problem}"));
    }
}

fn tasks(stage: &Stage) -> Vec<usize> {
    stage.node.watches.iter().map(|look| look(When::Running).tasks).collect()
}

fn check_settled(stage: &Stage, idle_tasks: &[usize], peak_tasks: usize) -> Vec<String> {
    let mut violations = Vec::new();
    if idle_tasks.iter().all(|idle| peak_tasks > idle + CLIENTS * TASKS_PER_CLIENT_MAX) {
        violations.push(format!("background work is unbounded: {peak_tasks} tasks on one shard"));
    }
    let listings = stage.origin.count.borrow().listings;
    // One listing of `metadata/`, and one of `_delta_log/`.
    if !(1..=2 * FOLDERS as u64).contains(&listings) {
        violations.push(format!("{listings} listings of {FOLDERS} folders"));
    }
    for (shard, cells) in stage.node.metrics.shards().iter().enumerate() {
        if cells.calls_blocked.get() > 0 {
            violations.push(format!("shard {shard} reports that its calls are blocked"));
        }
        let left = stage.node.watches[shard](When::AtEnd).left_over(idle_tasks[shard]);
        violations.extend(left.map(|left| format!("shard {shard} is left with {left}")));
    }
    violations
}
