//! Checks a response to a read: its bytes are those of the version that its headers name, and no later write or purge
//! had to be visible when the read began. The rules for that are the freshness table of `docs/SEMANTICS.md`.

use std::time::Duration;

use nilas_base::{ByteRange, Monotonic};

use super::history::{History, Purged, WRITE_HEADER, Write};
use super::scenario::Scenario;
use super::timeline::{NEVER, Period, ProcessId};
use crate::client::answer::Answer;
use crate::content::bytes_of;
use crate::history::{VersionId, WriteId};
use crate::judge::range::{Wanted, wanted};
use crate::key::{KeyId, Nature};

/// How long after contact is restored a node may still miss a write.
pub(crate) const CATCH_UP_TIME: Duration = Duration::from_secs(5);
/// How long after its end a node is declared dead, and its last events are compared.
const DEATH_TIME_MAX: Duration = Duration::from_secs(10);
/// A mapping's lifetime starts when the response arrives, and a read may join a request that is already waiting.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(1);
/// How long after an outage a node's circuit breaker may keep it from asking the origin.
pub(super) const BREAKER_TIME_MAX: Duration = Duration::from_secs(10);

/// A finished read.
#[derive(Debug)]
pub(crate) struct Read {
    pub key: KeyId,
    pub range: Option<String>,
    pub node: ProcessId,
    pub period: Period,
}

/// Judges the reads of one run.
pub(crate) struct Judge<'a> {
    pub scenario: &'a Scenario,
    pub history: &'a History,
}

impl Judge<'_> {
    /// Says what is wrong with a response, if anything is.
    pub(crate) fn check(&self, read: &Read, answer: &Answer) -> Result<(), String> {
        let range = read.range.as_deref();
        let is_empty = |version| wanted(range, self.history.length(version)) == Wanted::Nothing;
        // Without a version in the response, the latest state that explains it is the most favourable.
        let position = match answer.head.status {
            200 | 206 => {
                let position = self.check_object(read, answer)?;
                self.check_end(read, answer, position + 1 < self.commits(read.key).len())?;
                position
            }
            404 => self.latest(read, |it| it.is_none()).ok_or("the key has always existed")?,
            416 => self.latest(read, |it| it.is_some_and(is_empty)).ok_or("the range was valid")?,
            500..=599 if self.scenario.lost_one_in.is_some() => return Ok(()),
            _ => return Err("the request failed although the origin did not".to_owned()),
        };
        self.check_freshness(read, position)
    }

    fn commits(&self, key: KeyId) -> &[WriteId] {
        &self.history.commits[key.0]
    }

    fn latest(&self, read: &Read, matches: impl Fn(Option<VersionId>) -> bool) -> Option<usize> {
        self.commits(read.key).iter().rposition(|id| matches(self.history.writes[id.0].version))
    }

    /// Returns the position, among the key's commits, of the write that the response shows.
    pub(super) fn check_object(&self, read: &Read, answer: &Answer) -> Result<usize, String> {
        let head = &answer.head;
        let named = head.header(WRITE_HEADER).and_then(|it| it.parse().ok()).map(WriteId);
        let commits = self.commits(read.key);
        let position = commits.iter().position(|id| Some(*id) == named);
        let position = position.ok_or("its headers name no write of this key")?;
        let version = head.version().ok_or("it has no ETag")?;
        if self.history.writes[commits[position].0].version != Some(version) {
            return Err("its ETag and its metadata are of different writes".to_owned());
        }
        let length = self.history.length(version);
        let (status, slice) = match wanted(read.range.as_deref(), length) {
            Wanted::Whole => (200, ByteRange::new(0, length)),
            Wanted::Slice(slice) => (206, slice),
            Wanted::Nothing => return Err(format!("the range is outside of {length} bytes")),
        };
        if head.status != status
            || head.content_length() != Some(slice.len())
            || (status == 206 && head.content_range() != Some((slice, length)))
        {
            return Err(format!("its headers do not describe {slice:?} of {length} bytes"));
        }
        self.check_bytes(read, version, slice.start, &answer.body)?;
        Ok(position)
    }

    /// A body may end early if the origin no longer gives the rest of it, or if the origin or the node fails.
    pub(super) fn check_end(
        &self,
        read: &Read,
        answer: &Answer,
        is_gone: bool,
    ) -> Result<(), String> {
        let may_end_early = is_gone
            || self.scenario.lost_one_in.is_some()
            || self.history.timeline.ended_at(read.node) != NEVER;
        if !answer.is_whole && !may_end_early {
            return Err(format!("only {} bytes of its body came", answer.body.len()));
        }
        Ok(())
    }

    fn purges(&self, read: &Read) -> impl Iterator<Item = &Purged> {
        let (name, began) = (&self.history.keys[read.key.0].name, read.period.start);
        let purges = self.history.purges.iter();
        purges.filter(move |purge| purge.period.end <= began && purge.scope.contains(name))
    }

    fn check_bytes(
        &self,
        read: &Read,
        version: VersionId,
        start: u64,
        body: &[u8],
    ) -> Result<(), String> {
        let original = bytes_of(version, ByteRange::new(start, start + body.len() as u64));
        let newest = self.history.versions[version.0 as usize].generation;
        if newest == 0 && original == body {
            return Ok(());
        }
        let purged = self.purges(read).filter_map(|it| it.generations.get(version.0 as usize));
        let oldest = purged.max().copied().unwrap_or(0);
        for (offset, (original, byte)) in (start..).zip(original.iter().zip(body)) {
            if original ^ byte > newest {
                return Err(format!("byte {offset} is not of its version"));
            } else if original ^ byte < oldest {
                return Err(format!("byte {offset} is from before a purge"));
            }
        }
        Ok(())
    }

    fn check_freshness(&self, read: &Read, position: usize) -> Result<(), String> {
        let commits = self.commits(read.key);
        let version = self.history.writes[commits[position].0].version;
        // Revalidation by ETag cannot show a change of the headers alone.
        let same_etag = self.latest(read, |it| it == version).unwrap_or(position);
        for (later, id) in commits.iter().enumerate().skip(position + 1) {
            let write = &self.history.writes[id.0];
            let reason = match self.announcement(read, write) {
                Some(reason) => reason,
                None if self.purges(read).any(|it| write.committed < it.period.start) => {
                    "the key was purged since"
                }
                None if later > same_etag && self.has_expired(read, write) => {
                    "the mutable TTL has passed"
                }
                None => continue,
            };
            return Err(format!("it misses write {}, although {reason}", id.0));
        }
        Ok(())
    }

    fn has_expired(&self, read: &Read, write: &Write) -> bool {
        // A node that is paused while a response waits for it starts the lifetime afterwards.
        let lifetime = self.scenario.mutable_ttl + RESPONSE_TIME_MAX;
        self.history.keys[read.key.0].nature == Nature::Mutable
            && self.history.timeline.unpaused_for(lifetime, write.committed) <= read.period.start
    }

    /// Why the reading node must have heard of a write through the cluster.
    fn announcement(&self, read: &Read, write: &Write) -> Option<&'static str> {
        let (timeline, writer) = (&self.history.timeline, write.writer?);
        let period = Period { end: write.period.end.max(write.committed), ..write.period };
        if read.period.start < period.end {
            return None;
        }
        if writer == read.node && write.is_answered {
            return Some("it went through this node");
        }
        // A node that starts after the writer's end hears of its open write only once that is a hold.
        let misses_a_start = timeline.ended_at(writer) <= period.end && timeline.has_start(period);
        if timeline.is_settled(period) && !misses_a_start {
            return Some("all members could acknowledge it");
        }
        let has_spread = |from: ProcessId, since: Monotonic| {
            let due = timeline.contact_for(CATCH_UP_TIME, since);
            due <= read.period.start && due <= timeline.ended_at(from)
        };
        let declared_dead = timeline.ended_at(writer).max(period.end).after(DEATH_TIME_MAX);
        let is_known = has_spread(writer, period.end)
            || write.witnesses.iter().any(|witness| has_spread(*witness, declared_dead));
        // While the origin is down, a mapping from a peer is served past its lease.
        let is_in_outage = timeline.origin_outages.iter().any(|outage| {
            Period { end: outage.end.after(BREAKER_TIME_MAX), ..*outage }.overlaps(read.period)
        });
        (is_known && !is_in_outage).then_some("contact was restored 5 s before")
    }
}
