//! The caller's side of an open: looks up an object in this shard's replicas, or at its home shard.

use std::rc::Rc;

use nilas_origin::Signer;

use crate::call::{Call, NameCall, OpenAnswer, OpenCall, OpenWant, Requester};
use crate::home::replica;
use crate::metrics::Tier;
use crate::object::identity::NameRef;
use crate::shard::Shard;

/// Opens an object on its home shard, which may be this one, unless a replica serves the read.
pub(crate) async fn open(
    shard: &Rc<Shard>,
    name: NameRef<'_>,
    want: OpenWant,
    signer: &Signer,
) -> OpenAnswer {
    let hash = shard.geometry.home_hash(name);
    let uses_replicas =
        shard.geometry.shards > 1 && want.requester == Requester::Local && !want.is_own;
    if uses_replicas && let Some(found) = replica::find(shard, (name, hash), &want, signer) {
        if !found.is_replica {
            replica::note(shard, &found.mapping, &want, signer);
        }
        shard.counters.hit(Tier::Mapping, 0);
        return OpenAnswer::Found(found);
    }
    let home = shard.geometry.home(hash);
    if home == shard.id
        && let Some(found) = super::find(shard, name, &want, signer)
    {
        // Other shards own all blocks but the first.
        if uses_replicas && replica::lacks_bytes(&found, &want) {
            replica::note(shard, &found.mapping, &want, signer);
        }
        shard.counters.hit(Tier::Mapping, 0);
        return OpenAnswer::Found(found);
    }
    let mut call = shard.open_calls.take(|| Call::Open(OpenCall::empty()));
    if let Call::Open(call) = &mut *call {
        call.begin(name, want, signer);
    }
    let mut call = shard.call(home, call).await;
    let Call::Open(open) = &mut *call else { return OpenAnswer::Relay };
    let answer = std::mem::replace(&mut open.answer, OpenAnswer::Pending);
    shard.open_calls.keep(call);
    if uses_replicas
        && home != shard.id
        && let OpenAnswer::Found(found) = &answer
    {
        replica::note(shard, &found.mapping, &want, signer);
        replica::ranges::note(shard, &found.mapping, &want, signer);
    }
    answer
}

impl OpenCall {
    fn empty() -> OpenCall {
        OpenCall {
            name: NameCall::default(),
            want: OpenWant::HEAD,
            signer: Signer::Node,
            answer: OpenAnswer::Pending,
        }
    }

    fn begin(&mut self, name: NameRef<'_>, want: OpenWant, signer: &Signer) {
        self.name.bucket.clear();
        self.name.bucket.push_str(name.bucket);
        self.name.key.clear();
        self.name.key.push_str(name.key);
        self.want = want;
        self.signer.clone_from(signer);
    }
}
