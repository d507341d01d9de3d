//! The reference model of a cluster run: the versions at the origin, and each write and purge with its times.
//! A purge is tested by changing an object's bytes behind an unchanged ETag first, which no other path would notice.

use bytes::Bytes;
use nilas_base::{ByteRange, Monotonic, Rng};
use nilas_cache::object::purge_log::PurgeScope;

use super::rights::{Access, Identity, Rights};
use super::scenario::Scenario;
use super::timeline::{NEVER, Period, ProcessId, Timeline};
use crate::content::bytes_of;
use crate::history::{VersionId, WriteId};
use crate::key::{Key, KeyId, Nature, UUID};

/// The keys that the nodes are configured to treat as immutable, beside a table's metadata.
pub(crate) const IMMUTABLE_GLOB: &str = "lake/archive/**";
/// The object metadata that names the write, so that two writes of the same bytes differ.
pub(crate) const WRITE_HEADER: &str = "x-amz-meta-write";

/// The bytes behind one ETag.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Version {
    pub length: u64,
    /// How often the origin has changed its bytes. Each byte is XORed with this number.
    pub generation: u8,
    /// Whether it was uploaded more than once. Its bytes are then never changed.
    pub is_rewritten: bool,
}

/// A PUT or DELETE.
#[derive(Clone, Debug)]
pub(crate) struct Write {
    pub key: KeyId,
    /// `None` for a delete.
    pub version: Option<VersionId>,
    /// The node that it went through; `None` if it bypassed the cluster.
    pub writer: Option<ProcessId>,
    /// From before the request until its response or its connection has ended.
    pub period: Period,
    /// When it took effect.
    pub committed: Monotonic,
    /// Whether the client got a response.
    pub is_answered: bool,
    /// Nodes known to have heard of its end. They matter only if the writing node dies.
    pub witnesses: Vec<ProcessId>,
}

/// A successful purge that every node with a cache took part in.
#[derive(Clone, Debug)]
pub(crate) struct Purged {
    pub scope: PurgeScope,
    pub period: Period,
    /// The generation of each version when it began.
    pub generations: Vec<u8>,
}

/// A response in which the origin has shown a node the current version of an object.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Confirmation {
    pub write: WriteId,
    pub node: ProcessId,
    pub identity: Identity,
    /// What that identity was allowed then.
    pub access: Access,
    pub at: Monotonic,
}

/// What a run has seen so far.
#[derive(Default)]
pub(crate) struct History {
    pub keys: Vec<Key>,
    pub versions: Vec<Version>,
    pub writes: Vec<Write>,
    /// For each key, the writes that took effect, in that order. There is always a first.
    pub commits: Vec<Vec<WriteId>>,
    pub purges: Vec<Purged>,
    pub rights: Rights,
    pub confirmations: Vec<Confirmation>,
    pub timeline: Timeline,
    /// Responses that were judged.
    pub responses: u64,
    pub violations: Vec<String>,
    pub journal: Option<Vec<String>>,
}

impl History {
    /// Adds a few keys, most of which exist.
    pub(crate) fn draw_keys(&mut self, scenario: &Scenario, rng: &mut Rng) {
        let kinds = [
            ("plain/", Nature::Mutable),
            ("archive/", Nature::Immutable),
            ("db/t/metadata/snap-", Nature::Immutable),
        ];
        let (count, first_kind) = (2 + rng.below(5) as usize, rng.below(3) as usize);
        for number in 0..count {
            let (prefix, nature) = kinds[(first_kind + number) % kinds.len()];
            let name = format!("{prefix}{number}-{}-{UUID}.avro", rng.below(1000));
            self.add_key(Key { name, nature }, scenario, rng);
        }
    }

    /// Adds a key, which probably exists.
    pub(crate) fn add_key(&mut self, key: Key, scenario: &Scenario, rng: &mut Rng) -> KeyId {
        let id = KeyId(self.keys.len());
        self.keys.push(key);
        self.commits.push(Vec::new());
        let version = rng.chance(7, 8).then(|| self.draw_version(scenario, rng));
        self.bypass(id, version, Monotonic(0));
        id
    }

    pub(crate) fn violation(&mut self, what: &str) {
        self.violations.push(what.to_owned());
    }

    pub(crate) fn draw_version(&mut self, scenario: &Scenario, rng: &mut Rng) -> VersionId {
        let length = if rng.chance(1, 16) { 0 } else { rng.below(scenario.object_bytes_max) };
        self.versions.push(Version { length, generation: 0, is_rewritten: false });
        VersionId(self.versions.len() as u64 - 1)
    }

    pub(crate) fn version(&mut self, version: VersionId) -> &mut Version {
        &mut self.versions[version.0 as usize]
    }

    /// The length of a version.
    pub(crate) fn length(&self, version: VersionId) -> u64 {
        self.versions[version.0 as usize].length
    }

    /// A part of a version as the origin has it now.
    pub(crate) fn bytes(&self, version: VersionId, range: ByteRange) -> Bytes {
        match self.versions[version.0 as usize].generation {
            0 => bytes_of(version, range),
            generation => bytes_of(version, range).iter().map(|byte| byte ^ generation).collect(),
        }
    }

    pub(crate) fn begin_write(
        &mut self,
        key: KeyId,
        version: Option<VersionId>,
        writer: Option<ProcessId>,
        now: Monotonic,
    ) -> WriteId {
        self.writes.push(Write {
            key,
            version,
            writer,
            period: Period { start: now, end: NEVER },
            committed: NEVER,
            is_answered: false,
            witnesses: Vec::new(),
        });
        WriteId(self.writes.len() - 1)
    }

    pub(crate) fn commit(&mut self, id: WriteId, now: Monotonic) {
        let write = &mut self.writes[id.0];
        write.committed = now;
        self.commits[write.key.0].push(id);
    }

    /// Writes straight to the origin.
    pub(crate) fn bypass(&mut self, key: KeyId, version: Option<VersionId>, now: Monotonic) {
        let write = self.begin_write(key, version, None, now);
        self.commit(write, now);
    }

    /// The writes that a key could have shown at a moment: several if they took effect just then.
    pub(crate) fn current_at(&self, key: KeyId, at: Monotonic) -> impl Iterator<Item = WriteId> {
        let commits = &self.commits[key.0];
        let earlier = commits.partition_point(|id| self.writes[id.0].committed < at);
        let commits = commits[earlier.saturating_sub(1)..].iter().copied();
        commits.take_while(move |id| self.writes[id.0].committed <= at)
    }

    /// The last write to a key that took effect, and the version that it left.
    pub(crate) fn current(&self, key: KeyId) -> (WriteId, Option<VersionId>) {
        let write = *self.commits[key.0].last().expect("every key has a first write");
        (write, self.writes[write.0].version)
    }
}
