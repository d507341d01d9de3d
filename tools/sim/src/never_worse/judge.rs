//! The promise "Never worse than no cache" of `docs/SEMANTICS.md`, and the records that it is checked against.
//!
//! Nothing here comes from the node's own counters: the origin reports what it sent and refused, and the clients what they
//! received. Bytes are balanced for each object, so that hits on one object cannot pay for waste on another.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use nilas_base::{ByteRange, Clock, MIB, Monotonic};

use super::client::{Get, Spelling};
use super::scenario::{PREFIXES, Scenario};
use crate::history::VersionId;
use crate::key::UUID;

/// The node may fetch this multiple of the bytes that clients take.
const TAKEN_MULTIPLE: u64 = 2;
/// It may fetch this much more for each GET.
const ALLOWANCE_BLOCKS: u64 = 2;
/// A GET that names no first byte may also cost this much of its range.
const FIRST_RESPONSE_BYTES: u64 = 8 * MIB;
/// A range that ends before its object does counts as taken this far beyond what the client took.
const EXACT_RANGE_AHEAD_BLOCKS: u64 = 16;
/// With `cache.prefetch`, a GET may cost this much more. The node as a whole gets it only once.
const HEAD_START_BLOCKS: u64 = 16;
/// The origin may serve this multiple of the clients' requests, plus one for each part that they take.
const REQUESTS_MULTIPLE: u64 = 2;
const PART_BLOCKS: u64 = 4;
/// How long after the origin's last refusal a prefix counts as throttled.
const THROTTLED_TIME: Duration = Duration::from_secs(5);

/// An object at the origin. It is written once.
#[derive(Clone, Debug)]
pub(super) struct Object {
    pub key: String,
    /// An index into [`PREFIXES`].
    pub prefix: usize,
    pub version: VersionId,
    pub length: u64,
}

/// The bytes of one object.
#[derive(Default)]
struct Balance {
    gets: u64,
    taken_bytes: u64,
    allowed_bytes: u64,
    fetched_bytes: u64,
}

/// How a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    Status(u16),
    /// The connection ended before the response did. The client's longest pause is given.
    Disconnected(Duration),
}

/// A request in progress.
pub(super) struct Pending {
    description: String,
    prefix: usize,
    is_write: bool,
    began: Monotonic,
}

pub(super) struct Judge {
    clock: Clock,
    block_bytes: u64,
    sector_bytes: u64,
    window_bytes: u64,
    head_start_bytes: u64,
    pause_limit: Duration,
    /// Whether more clients write than the scheduler has places for.
    has_too_many_writers: bool,
    objects: BTreeMap<String, (Object, Balance)>,
    taken_bytes: u64,
    /// Until when the origin is known to refuse requests, for each prefix.
    refused_at: [Option<Monotonic>; PREFIXES.len()],
    pub coverage: Coverage,
    pub violations: Vec<String>,
    pub journal: Option<Vec<String>>,
}

impl Judge {
    pub(crate) fn new(scenario: &Scenario, clock: Clock, keeps_journal: bool) -> Judge {
        Judge {
            clock,
            block_bytes: scenario.block_bytes(),
            sector_bytes: scenario.shape.geometry.data_sector_bytes,
            window_bytes: scenario.network.window_bytes as u64,
            head_start_bytes: u64::from(scenario.prefetches)
                * HEAD_START_BLOCKS
                * scenario.block_bytes(),
            pause_limit: scenario.pause_limit(),
            has_too_many_writers: scenario.writers > scenario.origin_requests_max * 3 / 4,
            objects: BTreeMap::new(),
            taken_bytes: 0,
            refused_at: [None; PREFIXES.len()],
            coverage: Coverage::default(),
            violations: Vec::new(),
            journal: keeps_journal.then(|| vec![format!("{scenario:#?}")]),
        }
    }

    /// Makes up an object. Nobody reads it before the caller says so, and so it also serves as the target of a write.
    pub(crate) fn new_object(&mut self, prefix: usize, length: u64) -> Object {
        let number = self.objects.len() as u64 + 1;
        let is_table_root = PREFIXES[prefix].starts_with("db/") && !PREFIXES[prefix].contains('=');
        let folder = if is_table_root { "data/" } else { "" };
        let key = format!("{}{folder}{number}-{UUID}.parquet", PREFIXES[prefix]);
        let object = Object { key: key.clone(), prefix, version: VersionId(number), length };
        self.objects.insert(key, (object.clone(), Balance::default()));
        object
    }

    pub(crate) fn object(&self, key: &str) -> Option<Object> {
        self.objects.get(key).map(|(object, _)| object.clone())
    }

    /// The origin has refused a request, and will refuse all others of the prefix for `duration`.
    pub(crate) fn refused(&mut self, prefix: usize, duration: Duration) {
        self.refused_at[prefix] = Some(self.clock.now().after(duration));
    }

    /// The origin has sent bytes.
    pub(crate) fn fetched(&mut self, object: &Object, bytes: u64) {
        self.balance(object).fetched_bytes += bytes;
        self.coverage.fetched_bytes += bytes;
    }

    /// A GET has ended, in whatever way, after its client had read `read_bytes` of the body.
    pub(crate) fn taken(&mut self, object: &Object, get: Get, read_bytes: u64) {
        let Get { range, spelling, .. } = get;
        // The client's kernel acknowledges up to a window more than the client reads.
        let mut taken_bytes = read_bytes + self.window_bytes;
        if range.end < object.length {
            taken_bytes += EXACT_RANGE_AHEAD_BLOCKS * self.block_bytes;
        }
        let taken = ByteRange::new(range.start, range.start + taken_bytes.min(range.len()));
        let taken_bytes = taken.rounded_out(self.sector_bytes).len();
        let mut allowed_bytes = TAKEN_MULTIPLE * taken_bytes + ALLOWANCE_BLOCKS * self.block_bytes;
        if matches!(spelling, Spelling::Suffix | Spelling::Absent | Spelling::AbsentWithChecksums) {
            allowed_bytes += FIRST_RESPONSE_BYTES.min(range.len());
        }
        let balance = self.balance(object);
        balance.gets += 1;
        balance.taken_bytes += taken_bytes;
        balance.allowed_bytes += allowed_bytes;
        self.coverage.read_bytes += read_bytes;
        self.taken_bytes += taken_bytes;
    }

    fn balance(&mut self, object: &Object) -> &mut Balance {
        &mut self.objects.get_mut(&object.key).expect("every object was made here").1
    }

    /// The first check, once the node is quiet.
    pub(crate) fn check_fetched_bytes(&mut self) {
        let mut total = Balance::default();
        for (key, (_, balance)) in std::mem::take(&mut self.objects) {
            self.check_balance(&key, &balance, balance.gets * self.head_start_bytes);
            total.gets += balance.gets;
            total.taken_bytes += balance.taken_bytes;
            total.allowed_bytes += balance.allowed_bytes;
            total.fetched_bytes += balance.fetched_bytes;
        }
        self.check_balance("all objects", &total, self.head_start_bytes);
    }

    /// Requests are balanced over all objects, since hits on one may pay for the node's own requests for another.
    pub(crate) fn check_origin_requests(&mut self) {
        let Coverage { requests, origin_requests, .. } = self.coverage;
        let parts = self.taken_bytes / (PART_BLOCKS * self.block_bytes);
        let allowed = REQUESTS_MULTIPLE * (requests + parts);
        if origin_requests > allowed {
            self.violation(format!(
                "the origin served {origin_requests} requests, but may get {allowed}: clients sent {requests}, and took {parts} parts"
            ));
        }
        self.coverage.requests_used_percent = 100 * origin_requests / allowed.max(1);
    }

    fn check_balance(&mut self, name: &str, balance: &Balance, head_start_bytes: u64) {
        let Balance { gets, taken_bytes, fetched_bytes, .. } = *balance;
        let allowed_bytes = balance.allowed_bytes + head_start_bytes;
        if fetched_bytes > allowed_bytes {
            self.violation(format!(
                "the node fetched {fetched_bytes} bytes of {name}, but may fetch {allowed_bytes}: \
                 {gets} GETs took {taken_bytes}, and a block has {}",
                self.block_bytes
            ));
        }
        let percent = 100 * fetched_bytes / allowed_bytes.max(1);
        self.coverage.bound_used_percent = self.coverage.bound_used_percent.max(percent);
    }

    pub(crate) fn begin(&mut self, prefix: usize, is_write: bool, description: String) -> Pending {
        self.note(|| format!("> {description}"));
        self.coverage.requests += 1;
        Pending { description, prefix, is_write, began: self.clock.now() }
    }

    /// The second check.
    pub(crate) fn end(&mut self, request: Pending, result: Result<(), Failure>) {
        let Pending { description, prefix, is_write, began } = request;
        self.note(|| format!("< {description}: {result:?}"));
        let is_throttled =
            self.refused_at[prefix].is_some_and(|at| at.after(THROTTLED_TIME) >= began);
        match result {
            Ok(()) => self.coverage.writes += u64::from(is_write),
            Err(Failure::Disconnected(pause)) if pause >= self.pause_limit => {
                self.coverage.disconnected += 1;
            }
            // After the headers, the node can pass on a refusal only by closing the connection.
            Err(Failure::Status(503) | Failure::Disconnected(_)) if is_throttled => {
                self.coverage.throttled += 1;
            }
            Err(Failure::Status(503)) if is_write && self.has_too_many_writers => {}
            Err(failure) if is_throttled => {
                self.violation(format!("{description} was throttled, but got {failure:?}"));
            }
            Err(failure) => self.violation(format!(
                "{description} failed with {failure:?}, although the origin serves its prefix"
            )),
        }
    }

    pub(crate) fn violation(&mut self, violation: String) {
        self.note(|| format!("VIOLATION: {violation}"));
        self.violations.push(violation);
    }

    pub(crate) fn note(&mut self, line: impl FnOnce() -> String) {
        if let Some(journal) = &mut self.journal {
            let time = Duration::from_nanos(self.clock.now().0).as_secs_f64();
            journal.push(format!("{time:10.4} {}", line()));
        }
    }
}

/// What happened in some runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// Requests of clients.
    pub requests: u64,
    /// Responses that their client abandoned.
    pub aborted: u64,
    /// Responses during which their client paused.
    pub paused: u64,
    /// Responses that the node ended because of a long pause.
    pub disconnected: u64,
    /// Requests that failed while their prefix was throttled.
    pub throttled: u64,
    /// Uploads and copies that succeeded.
    pub writes: u64,
    /// Bytes of objects that clients read.
    pub read_bytes: u64,
    /// Bytes of objects that the origin sent.
    pub fetched_bytes: u64,
    /// The most that the node fetched of any object, as a share of what it may fetch.
    pub bound_used_percent: u64,
    /// Requests that the origin did not refuse.
    pub origin_requests: u64,
    /// The most of those in any run, as a share of what the node may send.
    pub requests_used_percent: u64,
}

impl Coverage {
    /// Adds another run.
    pub fn add(&mut self, other: &Coverage) {
        self.requests += other.requests;
        self.aborted += other.aborted;
        self.paused += other.paused;
        self.disconnected += other.disconnected;
        self.throttled += other.throttled;
        self.writes += other.writes;
        self.read_bytes += other.read_bytes;
        self.fetched_bytes += other.fetched_bytes;
        self.bound_used_percent = self.bound_used_percent.max(other.bound_used_percent);
        self.origin_requests += other.origin_requests;
        self.requests_used_percent = self.requests_used_percent.max(other.requests_used_percent);
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Coverage { aborted, paused, disconnected, throttled, writes, .. } = self;
        let ratio = self.fetched_bytes as f64 / self.read_bytes.max(1) as f64;
        write!(
            formatter,
            "{aborted} aborted, {paused} paused ({disconnected} disconnected), {throttled} throttled, \
             {writes} writes; the node fetched {ratio:.2} times what clients read, and at most {} % \
             of an object's bound; it sent {} requests for the clients' {}, and at most {} % of their bound",
            self.bound_used_percent,
            self.origin_requests,
            self.requests,
            self.requests_used_percent
        )
    }
}
