//! The writes of this process commit to a table in turn, and so spend no retries on each other.
//! A commit wins only if no other one lands between its load and its arrival. Commits that follow each other
//! without a gap would therefore beat every other process, so a long run of them is interrupted by a pause.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nilas_base::{Clock, Monotonic};
use tokio::sync::OwnedMutexGuard;
use uuid::Uuid;

use super::data::lock;

/// Turns in a row before a pause. With [`PAUSE_TURNS`], a saturated table loses a ninth of its commit rate.
const STREAK_TURNS_MAX: u32 = 16;
/// The length of a pause, in turns. A writer that has just lost needs one to notice and one to commit.
const PAUSE_TURNS: u32 = 2;
const PAUSE_MAX: Duration = Duration::from_secs(2);

static TABLES: Mutex<BTreeMap<Uuid, Arc<tokio::sync::Mutex<Pace>>>> = Mutex::new(BTreeMap::new());

/// The latest turns at one table.
struct Pace {
    /// Turns since the table was last left alone for `pause`.
    streak: u32,
    pause: Duration,
    last_end: Monotonic,
}

/// The right to load a table and commit to it, until it is dropped.
pub(crate) struct Turn {
    pace: OwnedMutexGuard<Pace>,
    clock: Clock,
    start: Monotonic,
}

impl Turn {
    /// Waits for the earlier writes of this process. `clock` must be the same in every call.
    pub(crate) async fn take(table: Uuid, clock: &Clock) -> Self {
        let mut pace = pace_of(table, clock.now()).lock_owned().await;
        let idle = clock.now().since(pace.last_end);
        if idle >= pace.pause {
            pace.streak = 0;
        } else if pace.streak >= STREAK_TURNS_MAX {
            tokio::time::sleep(pace.pause - idle).await;
            pace.streak = 0;
        }
        Self { pace, clock: clock.clone(), start: clock.now() }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let now = self.clock.now();
        self.pace.streak += 1;
        self.pace.pause = (now.since(self.start) * PAUSE_TURNS).min(PAUSE_MAX);
        self.pace.last_end = now;
    }
}

/// Also forgets the tables that have been left alone.
fn pace_of(table: Uuid, now: Monotonic) -> Arc<tokio::sync::Mutex<Pace>> {
    let mut tables = lock(&TABLES);
    tables.retain(|_, pace| {
        Arc::strong_count(pace) > 1
            || pace.try_lock().is_ok_and(|pace| now.since(pace.last_end) < pace.pause)
    });
    let new = || Arc::new(Pace { streak: 0, pause: Duration::ZERO, last_end: now }.into());
    tables.entry(table).or_insert_with(new).clone()
}
