//! What clients wrote and saw, and what reached the origin. Each change at the origin is checked when it happens; the
//! clients' view is checked for linearizability at the end. Nothing here relies on what nodes report.

use bytes::Bytes;
use http::HeaderMap;
use nilas_base::Monotonic;

use super::bucket::{Object, etag_of, header, multipart_etag};
use super::linearizability::{self, Effect, OPEN, Operation, Test, Version};
use super::short_term::ShortTerms;
use crate::cluster::history::WRITE_HEADER;
use crate::cluster::timeline::{NEVER, Period};

/// Headers that reach the origin only with a relayed request: one of every request, and one that names its writes.
/// Nodes relay all requests with unknown `x-` headers, so these have no such prefix.
pub(crate) const CLIENT_MARK: &str = "sim-client";
pub(crate) const WRITES_MARK: &str = "sim-writes";

/// What a key is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Mutable,
    /// An immutable data file, written once.
    Data,
    /// A manifest list, written once behind the commit barrier.
    Commit,
    /// A file of `table`, written once by its append.
    Table,
}

/// One key.
pub(crate) struct Key {
    pub name: String,
    pub role: Role,
    pub reads: Vec<Operation>,
    /// The keys that the origin must have before it stores this one.
    pub named_files: Vec<usize>,
    /// The latest start of a write that has taken effect at the origin.
    origin_floor: Monotonic,
    /// The write that the origin holds.
    origin_write: Option<usize>,
}

/// The bytes of an object, and how they are uploaded.
#[derive(Clone)]
pub(crate) struct Content {
    pub bytes: Bytes,
    /// Empty for a single PUT.
    pub parts: Vec<Bytes>,
    pub etag: String,
}

impl Content {
    pub(crate) fn new(bytes: Bytes, parts: Vec<Bytes>) -> Content {
        let etag = if parts.is_empty() { etag_of(&bytes) } else { multipart_etag(&parts) };
        Content { bytes, parts, etag }
    }
}

/// What a client knows of its write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// It was refused, spoiled on purpose, or not completed, so it must never be seen.
    Void,
    Unknown,
    Acknowledged,
}

/// A PUT, a multipart upload, or the deletion of one key.
pub(crate) struct Write {
    pub key: usize,
    /// `None` for a delete.
    pub content: Option<Content>,
    /// Whether it is an upload in one part that may have the ETag of a PUT, and no ETag of it was seen yet.
    pub may_become_put: bool,
    pub condition: Test,
    /// Of the request that commits it, until its response or failure.
    pub period: Period,
    pub outcome: Outcome,
    /// When a node first sent it to the origin as a written-back version.
    pub uploaded: Monotonic,
    /// Whether it has arrived at the origin as a relayed request.
    pub is_relayed: bool,
    /// When it took effect at the origin as a relayed write.
    pub relayed: Monotonic,
    has_reached_origin: bool,
}

impl Write {
    /// A time by which it had its place among the versions of its key.
    fn ordered_by(&self) -> Monotonic {
        let is_acknowledged = self.outcome == Outcome::Acknowledged;
        self.uploaded.min(if is_acknowledged { self.period.end } else { NEVER })
    }

    /// Whether its client does not know its outcome, and Nilas alone decides whether it takes effect.
    fn is_in_doubt(&self) -> bool {
        self.outcome == Outcome::Unknown && self.relayed == NEVER
    }
}

/// A request at the origin.
pub(crate) struct Arrival {
    pub at: Monotonic,
    /// Whether it is a client's request, and not one that a node made.
    pub is_relayed: bool,
    /// The writes that it names.
    pub writes: Vec<usize>,
}

/// The writes that headers name. DeleteObjects has one for each key.
pub(crate) fn write_ids(headers: &HeaderMap) -> Vec<usize> {
    let ids = header(headers, WRITE_HEADER).or(header(headers, WRITES_MARK)).unwrap_or_default();
    ids.split(',').filter_map(|id| id.parse().ok()).collect()
}

/// See the module.
#[derive(Default)]
pub(crate) struct History {
    pub keys: Vec<Key>,
    pub writes: Vec<Write>,
    etags: Vec<String>,
    /// Common prefixes that were listed, with the keys that they stand for.
    pub listed_prefixes: Vec<(Period, Vec<usize>)>,
    pub drain_start: Option<Monotonic>,
    /// When the policy became active.
    pub activations: Vec<Monotonic>,
    pub short_terms: ShortTerms,
}

impl History {
    pub(crate) fn add_key(&mut self, name: String, role: Role) {
        let (reads, origin_floor, origin_write) = (Vec::new(), Monotonic(0), None);
        self.keys.push(Key {
            name,
            role,
            reads,
            named_files: Vec::new(),
            origin_floor,
            origin_write,
        });
    }

    pub(crate) fn key_named(&self, name: &str) -> Option<usize> {
        self.keys.iter().position(|key| key.name == name)
    }

    pub(crate) fn add_write(&mut self, key: usize, content: Option<Content>) -> usize {
        content.iter().for_each(|content| _ = self.etag_number(&content.etag));
        self.writes.push(Write {
            key,
            content,
            may_become_put: false,
            condition: Test::Any,
            period: Period { start: NEVER, end: NEVER },
            outcome: Outcome::Void,
            uploaded: NEVER,
            is_relayed: false,
            relayed: NEVER,
            has_reached_origin: false,
        });
        self.writes.len() - 1
    }

    pub(crate) fn writes_to(&self, key: usize) -> impl DoubleEndedIterator<Item = (usize, &Write)> {
        self.writes.iter().enumerate().filter(move |(_, write)| write.key == key)
    }

    pub(crate) fn etag_number(&mut self, etag: &str) -> usize {
        self.etags.iter().position(|known| known == etag).unwrap_or_else(|| {
            self.etags.push(etag.to_owned());
            self.etags.len() - 1
        })
    }

    /// The first ETag that is seen of an upload decides whether it has become a PUT. All later ones must be the same.
    pub(crate) fn note_etag(&mut self, key: usize, etag: &str) {
        let undecided = self.writes.iter_mut().find(|it| it.key == key && it.may_become_put);
        let Some(write) = undecided else { return };
        write.may_become_put = false;
        if let Some(content) = write.content.as_mut().filter(|it| etag_of(&it.bytes) == etag) {
            etag.clone_into(&mut content.etag);
            self.etag_number(etag);
        }
    }

    pub(crate) fn add_read(&mut self, key: usize, period: Period, test: Test) {
        self.keys[key].reads.push(read(period, test));
    }

    /// The content of a write to a key.
    pub(crate) fn content(&self, key: usize, write: usize) -> Option<&Content> {
        self.writes.get(write).filter(|write| write.key == key)?.content.as_ref()
    }

    /// Called once a request has arrived with its whole body.
    pub(crate) fn note_arrival(&mut self, arrival: &Arrival, now: Monotonic) {
        if let (false, [write]) = (arrival.is_relayed, &arrival.writes[..]) {
            self.writes[*write].uploaded = self.writes[*write].uploaded.min(now);
        }
        for write in &arrival.writes {
            self.writes[*write].is_relayed |= arrival.is_relayed;
        }
    }

    /// Checks that the origin may now hold `object` under this name.
    pub(crate) fn note_effect(
        &mut self,
        name: &str,
        object: Option<&Object>,
        arrival: &Arrival,
        now: Monotonic,
    ) -> Result<(), String> {
        let Some(key) = self.key_named(name) else { return Ok(()) };
        let id = arrival.writes.iter().copied().find(|id| self.writes[*id].key == key);
        let id = match (id, object) {
            (Some(id), _) => id,
            (None, None) => return self.note_tombstone(key, arrival),
            (None, Some(_)) => return Err("an object arrives without its metadata".to_owned()),
        };
        object.inspect(|object| self.note_etag(key, &object.etag));
        let (write, origin_write) = (&self.writes[id], self.keys[key].origin_write);
        let expected = write.content.as_ref().map(|it| (&it.bytes, &it.etag));
        if object.map(|it| (&it.bytes, &it.etag)) != expected || write.outcome == Outcome::Void {
            return Err(format!("write {id} is stored, but not as a client completed it"));
        }
        let is_repeated = origin_write == Some(id);
        let is_old = (write.has_reached_origin && !self.may_go_back(key))
            || write.ordered_by() < self.origin_floor(key)
            || write.period.end < self.acknowledged_floor(key);
        if !arrival.is_relayed && !is_repeated && is_old {
            return Err(format!("it goes back from write {origin_write:?} to write {id}"));
        }
        if self.keys[key].role == Role::Commit {
            self.check_barrier(write.period.start)?;
        }
        let mut named = self.keys[key].named_files.iter().map(|file| &self.keys[*file]);
        if let Some(missing) = named.find(|file| file.origin_write.is_none()) {
            return Err(format!("the table is committed without {}", missing.name));
        }
        let (write, key) = (&mut self.writes[id], &mut self.keys[key]);
        write.has_reached_origin = true;
        write.relayed = if arrival.is_relayed { now } else { write.relayed };
        key.origin_floor = key.origin_floor.max(write.period.start);
        key.origin_write = object.map(|_| id);
        Ok(())
    }

    /// Whether the origin may have a write that was never acknowledged and has vanished with a short term.
    fn may_go_back(&self, key: usize) -> bool {
        self.short_terms.lost(key).any(|term| {
            self.writes_to(key).any(|(_, it)| it.is_in_doubt() && it.period.start <= term.start)
        })
    }

    /// No version may reach the origin that had its place before this time.
    fn origin_floor(&self, key: usize) -> Monotonic {
        if self.may_go_back(key) {
            self.acknowledged_floor(key)
        } else {
            self.keys[key].origin_floor
        }
    }

    /// The latest start of an acknowledged write that has taken effect at the origin.
    fn acknowledged_floor(&self, key: usize) -> Monotonic {
        let writes = self.writes_to(key).map(|(_, it)| it);
        let stored =
            writes.filter(|it| it.has_reached_origin && it.outcome == Outcome::Acknowledged);
        stored.map(|it| it.period.start).max().unwrap_or(Monotonic(0))
    }

    /// A written-back delete names no write. Some client's delete must be able to come after what it removes.
    fn note_tombstone(&mut self, key: usize, arrival: &Arrival) -> Result<(), String> {
        let Some(removed) = self.keys[key].origin_write.take() else { return Ok(()) };
        let floor = self.origin_floor(key);
        let deletes = self.writes_to(key).map(|(_, it)| it).filter(|it| it.content.is_none());
        let fitting =
            deletes.filter(|it| it.period.start <= arrival.at && floor <= it.ordered_by());
        let start = fitting.map(|it| it.period.start).min().filter(|_| floor <= arrival.at);
        let start = start.ok_or(format!("it goes back: an old delete removes write {removed}"))?;
        self.keys[key].origin_floor = floor.max(start);
        Ok(())
    }

    fn check_barrier(&self, commit_start: Monotonic) -> Result<(), String> {
        let is_missing = |it: &&Write| {
            self.keys[it.key].role == Role::Data
                && it.outcome == Outcome::Acknowledged
                && it.period.end < commit_start
                && !it.has_reached_origin
        };
        let missing = self.writes.iter().find(is_missing).map(|it| &self.keys[it.key].name);
        missing.map_or(Ok(()), |name| Err(format!("the commit passes the barrier before {name}")))
    }

    /// A relayed write must not take effect after a written-back version that started when it was over for its client.
    /// One from before the policy was active is unknown to the owners, and may land as late as on S3.
    pub(crate) fn check_late_relays(&self) -> Result<(), String> {
        for (id, late) in self.writes.iter().enumerate().filter(|(_, it)| it.relayed != NEVER) {
            if self.activations.iter().any(|at| (late.period.start..=late.relayed).contains(at)) {
                continue;
            }
            let is_overtaken = |it: &Write| {
                it.uploaded != NEVER
                    && late.period.end < it.period.start
                    && it.ordered_by() < late.relayed
            };
            if let Some((newer, _)) = self.writes_to(late.key).find(|(_, it)| is_overtaken(it)) {
                return Err(format!("relayed write {id} lands after written-back write {newer}"));
            }
        }
        Ok(())
    }

    /// Each key is linearizable, and each listed prefix had a key.
    pub(crate) fn check_linearizable(&self) -> Result<(), String> {
        for (key, Key { name, .. }) in self.keys.iter().enumerate() {
            linearizability::check(&self.operations(key))
                .map_err(|why| format!("{name} is not linearizable (times in ns): {why:?}"))?;
        }
        for (period, keys) in &self.listed_prefixes {
            let may_exist = |key: &usize| {
                let mut operations = self.operations(*key);
                operations.push(read(*period, Test::Present));
                linearizability::check(&operations).is_ok()
            };
            if !keys.iter().any(may_exist) {
                return Err(format!(
                    "a listing in {period:?} has the empty prefix of keys {keys:?}"
                ));
            }
        }
        Ok(())
    }

    fn operations(&self, key: usize) -> Vec<Operation> {
        let writes = self.writes_to(key).filter(|(_, it)| it.outcome != Outcome::Void);
        let writes = writes.map(|(write, it)| {
            let number = |it: &Content| self.etags.iter().position(|etag| *etag == it.etag);
            let version = it.content.as_ref().and_then(number).map(|etag| Version { write, etag });
            let end = if it.outcome == Outcome::Acknowledged { it.period.end.0 } else { OPEN };
            // The origin applies a relayed request whenever it likes, as S3 does.
            let failed_at = if it.is_in_doubt() { it.period.end.0 } else { OPEN };
            let (start, test) = (it.period.start.0, it.condition);
            Operation { start, end, failed_at, test, effect: Effect::Set(version) }
        });
        let mut operations: Vec<Operation> =
            writes.chain(self.keys[key].reads.iter().copied()).collect();
        for mut term in self.short_terms.lost(key) {
            if matches!(self.keys[key].role, Role::Data | Role::Table) {
                // Caches go on serving an immutable object.
                term.end = NEVER;
            }
            excuse_vanished_writes(&mut operations, term);
        }
        operations
    }
}

/// Lets every operation during a short term pass that may have seen an inherited write which was never acknowledged.
fn excuse_vanished_writes(operations: &mut [Operation], term: Period) {
    let mut inherited = Vec::new();
    for operation in operations.iter().filter(|it| it.failed_at != OPEN && it.start <= term.start.0)
    {
        if let Effect::Set(value) = operation.effect {
            inherited.push(value);
        }
    }
    for operation in operations {
        let period = Period { start: Monotonic(operation.start), end: Monotonic(operation.end) };
        if period.overlaps(term) && inherited.iter().any(|value| operation.test.accepts(*value)) {
            operation.test = Test::Any;
        }
    }
}

fn read(period: Period, test: Test) -> Operation {
    let (start, end) = (period.start.0, period.end.0);
    Operation { start, end, failed_at: OPEN, test, effect: Effect::Read }
}
