//! Learns the version of an object that was just uploaded, in two steps: its blocks are filled after the HEAD, and
//! before the mapping lets any read look for them.

use std::rc::Rc;
use std::sync::Arc;

use nilas_base::Monotonic;
use nilas_origin::Signer;

use super::{Asking, PeerLease, Plan, Shown, Tails, known, learn};
use crate::call::{FillSource, OpenWant};
use crate::object::epoch::Moment;
use crate::object::identity::ObjectName;
use crate::object::mapping::{EMPTY_ETAG, Mapping, Subject};
use crate::shard::Shard;
use crate::source::{Proven, Reply};

/// The result of a HEAD.
pub(crate) struct Head {
    pub(crate) mapping: Arc<Mapping>,
    moment: Moment,
    received_at: Monotonic,
}

/// `None` unless the origin names a version by its ETag.
pub(crate) async fn head(shard: &Shard, name: &Arc<ObjectName>, signer: &Signer) -> Option<Head> {
    let home_hash = shard.geometry.home_hash(ObjectName::as_ref(name));
    let (moment, plan) = (shard.moment(ObjectName::as_ref(name), home_hash), Plan::of_facts(name));
    let subject = Subject { name, home_hash, class: plan.class, era: moment.era() };
    match shard.sources.ask(&plan.question(subject, signer, false)).await {
        Ok(Reply::Proven(Proven { mapping, .. })) if &*mapping.etag != EMPTY_ETAG => {
            Some(Head { mapping, moment, received_at: shard.reactor.clock().now() })
        }
        _ => None,
    }
}

impl Head {
    /// Installs the mapping, unless a read has done so or the key has been written since the HEAD was sent.
    pub(crate) fn install(self, shard: &Rc<Shard>, signer: &Signer) {
        let Head { mapping, moment, received_at } = self;
        if known(shard, &mapping.name).is_some() {
            return;
        }
        // As with a mapping from a peer, its time limits have already begun.
        let lease = PeerLease {
            fresh_until: Some(received_at.after(shard.settings.freshness.mutable_ttl)),
            until: Monotonic(u64::MAX),
            allowed_until: received_at.after(shard.settings.authorisation_ttl),
            source: FillSource::Origin,
        };
        let asking = Asking {
            name: &mapping.name,
            hash: mapping.home_hash,
            moment,
            era: mapping.era,
            signer,
            tails: Tails::of(shard, None, None),
            want: OpenWant::HEAD,
            was_listed: false,
            is_doubted: false,
            lease: Some(lease),
            written: None,
        };
        learn(shard, &mapping, asking, Shown::Headers);
    }
}
