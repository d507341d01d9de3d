//! Asks the owners of all partitions for the first dirty names of a listing.
//! Keys are spread by their hash, so each owner is first asked for little more than its share of the names.

use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use nilas_ec::StreamId;
use tokio::sync::Semaphore;

use super::dirty::{Dirty, DirtyQuery};
use crate::call::{CallV2, ReplyV2};
use crate::service::Service;
use crate::{Error, status};

/// What an owner is asked for beyond twice its share. Hardly any has more among the wanted names.
const EXTRA_NAMES: usize = 3;
/// The owners that are asked for the full count at a time.
const FULL_CALLS_MAX: usize = 8;
/// The listings of one shard that ask the owners at a time. Each has a call and a reply for every partition.
const LISTINGS_AT_ONCE: usize = 8;

/// Gives a shard's listings their turns at the owners.
pub(crate) struct Turns(Semaphore);

impl Default for Turns {
    fn default() -> Turns {
        Turns(Semaphore::new(LISTINGS_AT_ONCE))
    }
}

/// The dirty names of a bucket, in all partitions.
pub(super) async fn dirty_names(
    service: &Service,
    bucket: &str,
    query: &DirtyQuery,
) -> Result<Dirty, Error> {
    let turn = service.listing_turns.0.acquire();
    let Ok(_turn) = service.shard.reactor.timeout(Service::READ_PATIENCE.for_reply, turn).await
    else {
        return Err(no_listing());
    };
    let partitions: Vec<StreamId> = status::partitions(&service.local.view()).collect();
    let count = query.count.min(2 * query.count / partitions.len().max(1) + EXTRA_NAMES);
    let share = DirtyQuery { count, ..query.clone() };
    let replies =
        try_join_all(partitions.iter().map(|it| ask(service, *it, bucket, &share))).await?;
    let (mut all, short) = Dirty::combine(partitions.into_iter().zip(replies).collect(), query);
    // This is usual only for common prefixes, which have keys in many partitions.
    let calls = stream::iter(short).map(|partition| ask(service, partition, bucket, query));
    let mut replies = calls.buffer_unordered(FULL_CALLS_MAX);
    while let Some(reply) = replies.try_next().await? {
        all.add(reply);
        all.trim(query);
    }
    Ok(all)
}

async fn ask(
    service: &Service,
    partition: StreamId,
    bucket: &str,
    query: &DirtyQuery,
) -> Result<Dirty, Error> {
    let call = CallV2::List(bucket.to_owned(), query.clone());
    match service.call_partition_v2(partition, &call, Service::READ_PATIENCE).await? {
        ReplyV2::Dirty(dirty) => Ok(dirty),
        ReplyV2::NoLog => Ok(Dirty::default()),
        _ => Err(no_listing()),
    }
}

fn no_listing() -> Error {
    Error::Unavailable("the write-back partitions did not list their keys; try again, and see nilas write-back status".to_owned())
}
