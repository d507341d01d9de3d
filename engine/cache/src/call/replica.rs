//! The calls by which a shard obtains a replica of a mapping, or a copy of a block's bytes.

use std::sync::Arc;

use nilas_base::{ByteRange, Monotonic};
use nilas_origin::Signer;
use nilas_shards::store::Leases;

use super::BlockWant;
use crate::object::identity::ObjectName;
use crate::object::mapping::Mapping;
use crate::object::revocation::Stamp;

/// See [`super::Call::Replicate`].
#[derive(Debug)]
pub struct ReplicateCall {
    pub(crate) name: Arc<ObjectName>,
    pub(crate) signer: Signer,
    /// `None` unless the home would serve the mapping to this signer at once.
    pub(crate) permit: Option<Permit>,
}

/// A home's permission to serve a mapping to one identity.
#[derive(Debug)]
pub(crate) struct Permit {
    pub(crate) mapping: Arc<Mapping>,
    /// The earliest of the mapping's expiry times.
    pub(crate) until: Monotonic,
    /// Set while the home reads ahead, to the earliest time at which that ends. The permit then covers only hot ranges.
    pub(crate) read_ahead_until: Option<Monotonic>,
    pub(crate) validity: Validity,
}

/// The state that the home's decision depends on, apart from time.
#[derive(Debug)]
pub(crate) struct Validity {
    /// The revision of the mapping's entry.
    pub(crate) entry: Stamp,
    /// The revision of the home's epochs, holds, purges and freshness rules.
    pub(crate) rules: Stamp,
    /// The revision of the node's credentials, which decide whether identities share their authorisation.
    pub(crate) roster_edition: u64,
}

/// See [`super::Call::Copy`].
#[derive(Debug)]
pub struct CopyCall {
    pub(crate) want: BlockWant,
    /// The first of the wanted bytes, if they are in memory.
    pub(crate) leases: Leases,
    /// Tells the owner, while it is held, that the block is still read elsewhere.
    pub(crate) pin: Option<Arc<()>>,
}

impl CopyCall {
    pub(crate) fn new(want: &BlockWant, range: ByteRange) -> CopyCall {
        CopyCall { want: BlockWant { range, ..want.clone() }, leases: Leases::new(), pin: None }
    }
}
