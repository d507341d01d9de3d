//! Deliberate bugs for mutation testing: the simulator must detect each of them, which tests its checks. At most one is
//! active per thread, and none by default. Unless [`ENABLED`], every check is a constant `false`.

use std::cell::Cell;

use nilas_shards::mutation::ENABLED;

/// A bug that can be injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// A mapping's ETag is replaced before its length.
    MappingFieldByField,
    /// A key's epoch is not bumped before its write is relayed.
    NoBumpBeforeRelay,
    /// A key's epoch is not bumped before the response to its write is sent.
    NoBumpAfterRelay,
    /// An origin response is installed although a write has happened since the request was sent.
    EpochUnchecked,
    /// Each reader sends its own request to the origin.
    SingleflightDropped,
    /// Leased memory is released when a send is submitted, not when it has completed.
    LeaseFreedAtSubmit,
    /// The data of fills that started before a purge is served after it.
    PurgeMissesFills,
    /// The missing bytes of a version are requested without `If-Match`, and trusted.
    ResumeUnmatched,
    /// The later parts of a read are used whichever version they name. The race is too rare for random workloads, so a
    /// test of its own provokes it.
    PartsUnmatched,
    /// The body of a write is attributed to whichever version the origin reports next.
    WrittenUnmatched,
    /// The start of a write is made durable after the origin has responded, not before the write is relayed.
    TombstoneAfterRelay,
    /// Each object under an unchecked `data/` folder waits for the listing in a call, and all calls share one lane.
    ListingHoldsCalls,
    /// A shard's replica is used after the home has changed or dropped the mapping.
    ReplicaOutlivesMapping,
    /// A shard's replica is used after a purge, hold or invalidation of more than one key.
    ReplicaIgnoresRules,
    /// A shard's replica is used after the mapping has expired.
    ReplicaNeverExpires,
    /// A write is relayed before the other members have acknowledged its start.
    RelayBeforeAck,
    /// A mapping is installed and used while another node's write to its key is open.
    OpenWriteNotHeld,
    /// Invalidations that cannot be replayed are ignored.
    GapIgnored,
    /// A peer's mapping of an immutable object is never revalidated.
    PeerMappingNeverExpires,
    /// Objects are taken from peers while they are being purged.
    RefillDuringPurge,
    /// A donor waits without limit for a fill that may be waiting for its donee.
    DonorWaitsForDonee,
    /// If all configured credentials share one identity, their clients need no permit.
    OneIdentityNeedsNoPermit,
}

impl Mutation {
    /// The bugs that affect a single node.
    pub const ALL: [Mutation; 14] = [
        Mutation::MappingFieldByField,
        Mutation::NoBumpBeforeRelay,
        Mutation::NoBumpAfterRelay,
        Mutation::EpochUnchecked,
        Mutation::SingleflightDropped,
        Mutation::LeaseFreedAtSubmit,
        Mutation::PurgeMissesFills,
        Mutation::ResumeUnmatched,
        Mutation::WrittenUnmatched,
        Mutation::TombstoneAfterRelay,
        Mutation::ListingHoldsCalls,
        Mutation::ReplicaOutlivesMapping,
        Mutation::ReplicaIgnoresRules,
        Mutation::ReplicaNeverExpires,
    ];

    /// The bugs that affect only a cluster.
    pub const OF_CLUSTER: [Mutation; 5] = [
        Mutation::RelayBeforeAck,
        Mutation::OpenWriteNotHeld,
        Mutation::GapIgnored,
        Mutation::PeerMappingNeverExpires,
        Mutation::RefillDuringPurge,
    ];

    /// Its name on a command line.
    pub fn name(self) -> &'static str {
        match self {
            Mutation::MappingFieldByField => "mapping-field-by-field",
            Mutation::NoBumpBeforeRelay => "no-bump-before-relay",
            Mutation::NoBumpAfterRelay => "no-bump-after-relay",
            Mutation::EpochUnchecked => "epoch-unchecked",
            Mutation::SingleflightDropped => "singleflight-dropped",
            Mutation::LeaseFreedAtSubmit => "lease-freed-at-submit",
            Mutation::PurgeMissesFills => "purge-misses-fills",
            Mutation::ResumeUnmatched => "resume-unmatched",
            Mutation::PartsUnmatched => "parts-unmatched",
            Mutation::WrittenUnmatched => "written-unmatched",
            Mutation::TombstoneAfterRelay => "tombstone-after-relay",
            Mutation::ListingHoldsCalls => "listing-holds-calls",
            Mutation::ReplicaOutlivesMapping => "replica-outlives-mapping",
            Mutation::ReplicaIgnoresRules => "replica-ignores-rules",
            Mutation::ReplicaNeverExpires => "replica-never-expires",
            Mutation::RelayBeforeAck => "relay-before-ack",
            Mutation::OpenWriteNotHeld => "open-write-not-held",
            Mutation::GapIgnored => "gap-ignored",
            Mutation::PeerMappingNeverExpires => "peer-mapping-never-expires",
            Mutation::RefillDuringPurge => "refill-during-purge",
            Mutation::DonorWaitsForDonee => "donor-waits-for-donee",
            Mutation::OneIdentityNeedsNoPermit => "one-identity-needs-no-permit",
        }
    }

    /// Looks up a mutation by its name.
    pub fn named(name: &str) -> Option<Mutation> {
        Mutation::ALL
            .into_iter()
            .chain(Mutation::OF_CLUSTER)
            .find(|mutation| mutation.name() == name)
    }

    /// Whether the mutation is active on this thread.
    pub(crate) fn is_planted(self) -> bool {
        ENABLED && CHOSEN.get() == Some(self)
    }
}

/// A bug in read-ahead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadAheadMutation {
    /// An open-ended response is read ahead as if its client wanted all of it.
    IgnoresClient,
    /// A read is divided into parts of one sector.
    RequestForEachSector,
}

impl ReadAheadMutation {
    /// Plants a bug on this thread, or none.
    pub fn plant(mutation: Option<ReadAheadMutation>) {
        READ_AHEAD.set(mutation);
    }

    pub(crate) fn is_planted(self) -> bool {
        ENABLED && READ_AHEAD.get() == Some(self)
    }
}

thread_local! {
    // A simulated node lives on one thread, so runs on several threads do not disturb each other.
    static CHOSEN: Cell<Option<Mutation>> = const { Cell::new(None) };
    static READ_AHEAD: Cell<Option<ReadAheadMutation>> = const { Cell::new(None) };
}

/// Activates a mutation, or none, on the calling thread.
pub fn plant(mutation: Option<Mutation>) {
    CHOSEN.set(mutation);
    let frees_early = mutation == Some(Mutation::LeaseFreedAtSubmit);
    nilas_shards::mutation::free_leases_at_submit(frees_early);
}
