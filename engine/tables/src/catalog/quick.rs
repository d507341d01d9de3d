//! Chooses the *quick polls*, which find a commit before the regular poll does. Like `schedule`, which
//! owns it, this module does no I/O and reads no clock.
//!
//! A table is *busy* while it is both read and written, and is then polled once a second. It is
//! *suspect* once a client has read a file that it does not list, and is then polled once.
//!
//! Catalogs throttle and charge for requests, so all quick polls of a cluster share one budget, of
//! which each member spends an equal part. The most-read tables come first, and suspect tables leave
//! half of the budget to busy ones. A member that finds a commit sends the others a hint, and pays for
//! their polls. The members take turns at each table, by the wall clock, so that a table which all of
//! them serve needs only one request a second.

use std::cmp::Ordering;
use std::time::Duration;

use nilas_base::{HashMap, Monotonic, UnixMillis, doubled};
use nilas_cache::cluster::Place;
use nilas_iceberg::catalog::TableName;
use xxhash_rust::xxh3::xxh3_64;

/// The budget of one catalog, for the whole cluster.
pub(super) const REQUESTS_A_SECOND_MAX: u32 = 10;
const SECOND: Duration = Duration::from_secs(1);
const SECOND_NS: u64 = 1_000_000_000;
/// The default of `catalog.poll_interval`. An operator who sets more wants to spare the catalog.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// How long a read or a commit counts. An hourly job that is late still falls within it.
const ACTIVE_TIME: Duration = Duration::from_secs(2 * 3600);
/// The age at which a read counts half, when tables are ranked.
const READ_HALF_LIFE: Duration = Duration::from_secs(10 * 60);
/// The time from a table's last poll until it is polled as a suspect. It doubles with each false alarm, so that the
/// regular poll soon comes first.
const SUSPECT_WAIT_MIN: Duration = Duration::from_millis(250);
/// A poll that starts up to this late does not delay the following ones.
const LATENESS_MAX: Duration = Duration::from_millis(50);
/// A catalog without ETags sends all metadata for each poll. This much of it counts as another request.
const REQUEST_BYTES: usize = 1 << 20;

/// What clients have done with a table since the last report.
#[derive(Clone, Debug)]
pub(crate) struct TableUse {
    pub(crate) table: TableName,
    /// Requests for the table's rows.
    pub(crate) reads: f64,
    /// Whether a client has read a file in the table's folders that no table lists.
    pub(crate) has_unlisted: bool,
    /// The age of the table's metadata, by its writer's clock.
    pub(crate) metadata_age: Duration,
}

/// Why a table gets a quick poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    Busy,
    Suspect,
}

/// A table that clients have used within [`ACTIVE_TIME`].
struct Entry {
    /// Decides whose turn it is. It is the same on all members.
    hash: u64,
    /// The binary logarithm of the decayed reads, as of time zero. Unlike the reads, it needs no update as time passes.
    rank: f64,
    used_until: Monotonic,
    read_until: Monotonic,
    written_until: Monotonic,
    /// False while the table is being polled, waits for a hinted poll, or backs off.
    is_free: bool,
    is_suspect: bool,
    /// The consecutive polls that began while the table was suspect, and found no commit.
    false_alarms: u32,
    polled_at: Monotonic,
    /// The reason for the last poll, if that was a quick one.
    reason: Option<Reason>,
    /// The seconds between two polls while the table is busy.
    interval_seconds: u64,
}

impl Entry {
    fn new(table: &TableName) -> Entry {
        Entry {
            hash: xxh3_64(table.to_string().as_bytes()),
            rank: f64::NEG_INFINITY,
            used_until: Monotonic(0),
            read_until: Monotonic(0),
            written_until: Monotonic(0),
            is_free: false,
            is_suspect: false,
            false_alarms: 0,
            polled_at: Monotonic(0),
            reason: None,
            interval_seconds: 1,
        }
    }

    /// When the table may next be polled for this reason, if at all. Never before `now`.
    fn due_at(&self, reason: Reason, turns: Turns, now: Monotonic) -> Option<Monotonic> {
        if !self.is_free {
            return None;
        }
        match reason {
            Reason::Suspect => {
                let wait = doubled(SUSPECT_WAIT_MIN, self.false_alarms, ACTIVE_TIME);
                self.is_suspect.then(|| self.polled_at.after(wait).max(now))
            }
            Reason::Busy => {
                let at = turns.start(turns.second(self.polled_at) + self.interval_seconds).max(now);
                (at < self.read_until.min(self.written_until)).then_some(at)
            }
        }
    }

    fn first_due_at(&self, turns: Turns, now: Monotonic) -> Option<Monotonic> {
        earlier(self.due_at(Reason::Busy, turns, now), self.due_at(Reason::Suspect, turns, now))
    }
}

/// Numbers the seconds alike on all members whose wall clocks agree. Clocks that differ only make polls less even.
#[derive(Clone, Copy)]
struct Turns {
    place: Place,
    /// Wall time minus monotonic time.
    offset_ns: u64,
}

impl Turns {
    fn second(self, at: Monotonic) -> u64 {
        at.0.saturating_add(self.offset_ns) / SECOND_NS
    }

    fn start(self, second: u64) -> Monotonic {
        Monotonic(second.saturating_mul(SECOND_NS).saturating_sub(self.offset_ns))
    }

    /// Orders busy tables, the most urgent last. Those in this member's turn come by their reads. It polls the others
    /// only with budget to spare, in case their readers use no other member.
    fn compare(self, one: &Entry, other: &Entry, now: Monotonic) -> Ordering {
        let Place { members, position } = self.place;
        let is_own = |entry: &Entry| {
            entry.hash.wrapping_add(self.second(now)) % u64::from(members) == u64::from(position)
        };
        match (is_own(one), is_own(other)) {
            (true, true) => one.rank.total_cmp(&other.rank),
            (false, false) => other.polled_at.cmp(&one.polled_at),
            (one, other) => one.cmp(&other),
        }
    }
}

/// The quick polls of one catalog on one node.
pub(super) struct QuickPolls {
    is_enabled: bool,
    tables: HashMap<TableName, Entry>,
    turns: Turns,
    /// When the budget allows the next request.
    ready_at: Monotonic,
    /// When a suspect table next comes before the busy ones.
    suspects_ready_at: Monotonic,
    /// No table is due earlier, so the tables are not searched until then.
    due_at: Option<Monotonic>,
}

impl QuickPolls {
    pub(super) fn new(poll_interval: Duration) -> QuickPolls {
        QuickPolls {
            is_enabled: SECOND < poll_interval && poll_interval <= POLL_INTERVAL_MAX,
            tables: HashMap::default(),
            turns: Turns { place: Place::ALONE, offset_ns: 0 },
            ready_at: Monotonic(0),
            suspects_ready_at: Monotonic(0),
            due_at: None,
        }
    }

    /// Takes this node's current place, and one reading of both clocks.
    pub(super) fn set_place(&mut self, place: Place, now: Monotonic, wall: UnixMillis) {
        assert!(place.position < place.members);
        // Members that polled a table at the same moment would all find its commit, and all send hints.
        let stagger_ns = SECOND_NS / u64::from(place.members) * u64::from(place.position);
        let offset_ns = wall.0.saturating_mul(1_000_000).saturating_sub(now.0 + stagger_ns);
        // The readings differ a little each time, which must not move a poll into another second.
        if Duration::from_nanos(offset_ns.abs_diff(self.turns.offset_ns)) > LATENESS_MAX {
            self.turns.offset_ns = offset_ns;
        }
        self.turns.place = place;
    }

    /// Records what clients have done. `is_free` is as for [`QuickPolls::set_free`].
    pub(super) fn note_use(&mut self, used: &TableUse, is_free: bool, now: Monotonic) {
        if !self.is_enabled {
            return;
        }
        let table = &used.table;
        let entry = self.tables.entry(table.clone()).or_insert_with(|| Entry::new(table));
        entry.used_until = now.after(ACTIVE_TIME);
        entry.is_suspect |= used.has_unlisted;
        if used.reads > 0.0 {
            let half_lives = now.since(Monotonic(0)).div_duration_f64(READ_HALF_LIFE);
            entry.rank = ((entry.rank - half_lives).exp2() + used.reads).log2() + half_lives;
            entry.read_until = entry.used_until;
        }
        if let Some(left) = ACTIVE_TIME.checked_sub(used.metadata_age) {
            entry.written_until = entry.written_until.max(now.after(left));
        }
        self.set_free(table, is_free, now);
    }

    /// Records whether the schedule could start a poll of the table at any time.
    pub(super) fn set_free(&mut self, table: &TableName, is_free: bool, now: Monotonic) {
        let Some(entry) = self.tables.get_mut(table) else { return };
        entry.is_free = is_free;
        self.due_at = earlier(self.due_at, entry.first_due_at(self.turns, now));
        if entry.used_until <= now {
            self.tables.remove(table);
        }
    }

    pub(super) fn forget(&mut self, table: &TableName) {
        self.tables.remove(table);
    }

    /// Allows no quick poll before `until`.
    pub(super) fn hold(&mut self, until: Monotonic) {
        self.ready_at = self.ready_at.max(until);
    }

    /// When to call [`QuickPolls::next`] again.
    pub(super) fn wake_at(&self) -> Option<Monotonic> {
        self.due_at.map(|at| at.max(self.ready_at))
    }

    /// Returns a free table to poll now, and charges the budget. The caller must call [`QuickPolls::began`].
    pub(super) fn next(&mut self, now: Monotonic) -> Option<(TableName, Reason)> {
        if now < self.wake_at()? {
            return None;
        }
        let turns = self.turns;
        let due = |reason| {
            self.tables.iter().filter(move |(_, it)| it.due_at(reason, turns, now) == Some(now))
        };
        let suspect = due(Reason::Suspect).max_by(|a, b| a.1.rank.total_cmp(&b.1.rank));
        let busy = due(Reason::Busy).max_by(|a, b| turns.compare(a.1, b.1, now));
        let (table, reason) = match (suspect, busy) {
            (Some((table, _)), None) => (table.clone(), Reason::Suspect),
            (Some((table, _)), _) if self.suspects_ready_at <= now => {
                (table.clone(), Reason::Suspect)
            }
            (_, Some((table, _))) => (table.clone(), Reason::Busy),
            (None, None) => {
                self.due_at =
                    self.tables.values().filter_map(|it| it.first_due_at(turns, now)).min();
                return None;
            }
        };
        let on_time = Monotonic(now.0.saturating_sub(LATENESS_MAX.as_nanos() as u64));
        self.ready_at = self.ready_at.max(on_time);
        if reason == Reason::Suspect {
            // Budget that the busy tables did not need is no debt.
            self.suspects_ready_at = self.ready_at;
        }
        self.charge(reason, 1);
        Some((table, reason))
    }

    /// Records the start of any poll of a table.
    pub(super) fn began(&mut self, table: &TableName, reason: Option<Reason>, now: Monotonic) {
        let Some(entry) = self.tables.get_mut(table) else { return };
        entry.false_alarms =
            if entry.is_suspect { entry.false_alarms.saturating_add(1) } else { 0 };
        entry.is_suspect = false;
        entry.is_free = false;
        entry.polled_at = now;
        entry.reason = reason;
    }

    /// Why the table's last poll began, if it was a quick one.
    pub(super) fn reason(&self, table: &TableName) -> Option<Reason> {
        self.tables.get(table)?.reason
    }

    /// Records that a poll has found a commit. Returns whether to send the other members a hint.
    pub(super) fn found_commit(&mut self, table: &TableName, now: Monotonic) -> bool {
        let Some(entry) = self.tables.get_mut(table) else { return false };
        entry.written_until = now.after(ACTIVE_TIME);
        entry.false_alarms = 0;
        self.due_at = earlier(self.due_at, entry.first_due_at(self.turns, now));
        let Some(reason) = entry.reason.take() else { return false };
        self.charge(reason, self.turns.place.members - 1);
        true
    }

    /// Records that a poll has found no commit, in a response with this much metadata.
    pub(super) fn found_nothing(&mut self, table: &TableName, metadata_bytes: usize) {
        let Some(entry) = self.tables.get_mut(table) else { return };
        let further = u32::try_from(metadata_bytes / REQUEST_BYTES).unwrap_or(u32::MAX);
        entry.interval_seconds = 1 + u64::from(further);
        if let Some(reason) = entry.reason.take() {
            self.charge(reason, further);
        }
    }

    fn charge(&mut self, reason: Reason, requests: u32) {
        let time = SECOND * self.turns.place.members / REQUESTS_A_SECOND_MAX * requests;
        self.ready_at = self.ready_at.after(time);
        if reason == Reason::Suspect {
            self.suspects_ready_at = self.suspects_ready_at.after(time * 2);
        }
    }
}

/// The earlier of two times, of which `None` is never.
pub(super) fn earlier(one: Option<Monotonic>, other: Option<Monotonic>) -> Option<Monotonic> {
    one.into_iter().chain(other).min()
}
