//! Routes each call that reaches a shard to its handler.

use std::rc::Rc;

use nilas_shards::Delivered;

use crate::call::Call;
use crate::home::{invalidate, open, purge, remote, residency, written};
use crate::object::identity::ObjectName;
use crate::owner::{copy, disk, fill};
use crate::port::table_index;
use crate::s3::stall;
use crate::shard::Shard;

/// Handles a call. The handler replies immediately or later.
pub(crate) fn serve(shard: &Rc<Shard>, mut delivered: Delivered<Call>) {
    match &mut *delivered {
        Call::Empty => delivered.reply(),
        Call::Open(_) => open::serve(shard, delivered),
        Call::Read(call) => {
            fill::span::split_read(shard, call);
            fill::serve_read(shard, delivered);
        }
        Call::Prepare(_) | Call::Promote(_) | Call::Rewind(_) => serve_notice(shard, delivered),
        Call::Adopt(_) => fill::serve_adopt(shard, delivered),
        Call::Offer(offer, leader) => {
            fill::span::serve_offer(shard, offer, leader.take());
            delivered.reply();
        }
        Call::Replicate(call) => {
            call.permit = open::permit(shard, ObjectName::as_ref(&call.name), &call.signer);
            delivered.reply();
        }
        Call::Copy(call) => {
            copy::serve(shard, call);
            delivered.reply();
        }
        Call::InvalidateKeys(..) => invalidate::serve_keys(shard, delivered),
        Call::Written(_) => written::serve(shard, delivered),
        Call::InvalidateBucket(..) => invalidate::serve_bucket(shard, delivered),
        Call::Purge(_) => purge::serve_here(shard, delivered),
        Call::Relieve(call) => {
            stall::serve(shard, call);
            delivered.reply();
        }
        Call::Forget(_) => invalidate::serve_forget(shard, delivered),
        Call::Refuse(..) => invalidate::serve_refuse(shard, delivered),
        Call::Vouch(vouchers) => {
            shard.home.judge.borrow_mut().take_vouchers(std::mem::take(vouchers));
            delivered.reply();
        }
        Call::Unlisted(_) => table_index::serve_unlisted(shard, delivered),
        Call::Recovered(_) => disk::serve_recovered(shard, delivered),
        Call::Retire(_) => table_index::serve_retire(shard, delivered),
        Call::Peek(name, mapping) => {
            *mapping = residency::peek_here(shard, ObjectName::as_ref(name));
            delivered.reply();
        }
        Call::Resident(call) => {
            residency::resident_here(shard, call);
            delivered.reply();
        }
        Call::Demote(mapping) => {
            residency::demote_here(shard, mapping);
            delivered.reply();
        }
        Call::Cluster(call) => {
            remote::serve(shard, call);
            delivered.reply();
        }
        Call::DecideRoot(_) => open::table::serve_decide(shard, delivered),
        Call::NoteRoot(name, is_table, since) => {
            if shard.home.purges.borrow().heard() <= *since {
                shard.home.judge.borrow_mut().note_root(&name.bucket, &name.key, *is_table);
            }
            delivered.reply();
        }
    }
}

/// Handles a call about a block whose sender awaits no reply.
fn serve_notice(shard: &Rc<Shard>, mut delivered: Delivered<Call>) {
    match &mut *delivered {
        Call::Prepare(want) => fill::ahead::serve_prepare(shard, want),
        Call::Promote(want) => fill::schedule::promote(shard, want),
        Call::Rewind(want) => want.expect_read(shard),
        _ => {}
    }
    *delivered = Call::Empty;
    delivered.reply();
}
