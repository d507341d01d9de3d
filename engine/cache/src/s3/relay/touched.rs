//! Determines which keys a relayed request may change: the one in its path, those listed in its body, or, if they are
//! unknown, every key in its bucket.

use std::rc::Rc;

use nilas_net::S3Error;
use nilas_net::delete_list::{BODY_BYTES_MAX, parse_delete_list};
use nilas_net::operation::{Effect, Operation};

use crate::home::invalidate::Touched;
use crate::s3::client::Client;
use crate::s3::put::{Upload, UploadError};
use crate::s3::request::Request;
use crate::shard::Shard;

/// A body that lists keys is in memory twice: as bytes, and as parsed keys.
const COPIES: u64 = 2;

/// The memory that [`touched`] needs, which must stay reserved until the body is sent.
pub(super) fn memory_bytes(request: &Request<'_>, upload: Option<&Upload>) -> u64 {
    match request.classified.operation.effect() {
        Effect::WritesListed => COPIES * upload.and_then(list_bytes_max).unwrap_or(0),
        _ => 0,
    }
}

/// How much of a body is read for its keys; `None` if it is too long to be a valid list.
fn list_bytes_max(upload: &Upload) -> Option<u64> {
    let bytes = upload.length().unwrap_or(BODY_BYTES_MAX as u64);
    (bytes <= BODY_BYTES_MAX as u64).then_some(bytes)
}

/// Returns the keys that a request may change. A body that lists keys is read, and stays queued for sending.
pub(super) async fn touched<'a>(
    shard: &Rc<Shard>,
    client: &mut Client,
    request: &Request<'a>,
    upload: &mut Option<Upload>,
) -> Result<Touched<'a>, UploadError> {
    let Some(bucket) = request.target.bucket else { return Ok(Touched::Nothing) };
    let touched = match (request.classified.operation.effect(), request.name()) {
        (Effect::Reads, _) => Touched::Nothing,
        // A rename also removes its source object.
        _ if request.head.header("x-amz-rename-source").is_some() => Touched::Bucket(bucket),
        (Effect::WritesObject | Effect::ChangesAccess, Some(name)) => Touched::Key(name),
        (Effect::WritesListed, _) => return listed(shard, client, request, bucket, upload).await,
        _ => Touched::Bucket(bucket),
    };
    Ok(touched)
}

/// Checks that the sender may change these objects.
pub(super) fn authorise(request: &Request<'_>, touched: &Touched<'_>) -> Result<(), S3Error> {
    let (grant, bucket) = (&request.sender.grant, request.target.bucket.unwrap_or_default());
    grant.admits_touched(bucket, touched)?;
    match touched {
        // The key in the path was checked with the head.
        Touched::Nothing | Touched::Key(_) => Ok(()),
        Touched::Bucket(_) if request.classified.operation == Operation::CreateBucket => Ok(()),
        Touched::Bucket(_) if request.classified.operation == Operation::DeleteObjects => {
            grant.admits_unparsed_list()
        }
        Touched::Keys(_, keys) => {
            keys.iter().try_for_each(|key| grant.protected.check(bucket, Some(key.as_str())))
        }
        Touched::Bucket(_) => grant.protected.check(bucket, None),
    }
}

async fn listed<'a>(
    shard: &Rc<Shard>,
    client: &mut Client,
    request: &Request<'_>,
    bucket: &'a str,
    upload: &mut Option<Upload>,
) -> Result<Touched<'a>, UploadError> {
    let Some(upload) = upload else { return Ok(Touched::Bucket(bucket)) };
    let Some(bytes) = list_bytes_max(upload) else { return Ok(Touched::Bucket(bucket)) };
    let list = match upload.read_ahead(shard, client, bytes as usize).await? {
        Some(body) => parse_delete_list(&body).ok(),
        None => None,
    };
    let touched = match list {
        Some(list) => {
            for version in list.objects.iter().filter_map(|object| object.version_id.as_deref()) {
                request.sender.grant.admits_version(version).map_err(UploadError::Check)?;
            }
            let keys = list.objects.into_iter().map(|object| object.key).collect();
            Touched::Keys(bucket, keys)
        }
        None => Touched::Bucket(bucket),
    };
    Ok(touched)
}
