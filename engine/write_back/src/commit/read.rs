//! Gets the bytes of a commit's files into memory, within the shard's limits: from a request's body, or from a bucket.

use std::rc::Rc;

use bytes::Bytes;
use http::Method;
use nilas_ec::partition::Name;
use nilas_origin::{BodyPart, OriginError, OriginRequest, RequestBody};
use tokio::sync::SemaphorePermit;

use crate::service::Service;
use crate::{read, request};

/// The longest file that is read. Writers aim at manifests of 8 MiB.
pub(super) const FILE_BYTES_MAX: usize = 16 << 20;

/// A file's bytes; `None` if it is missing or too large, or after a failure.
pub(super) type Content = Option<Bytes>;
/// Content, and its share of the shard's limit.
pub(super) type Held<'a> = (Content, Option<SemaphorePermit<'a>>);

/// Reads an object under the node's own identity. It may be dirty itself.
pub(super) async fn fetch<'a>(service: &'a Rc<Service>, name: &Name) -> Held<'a> {
    // A name from a file has not passed the listener's checks.
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    if !service.shard.settings.allows_bucket(&name.bucket)
        || !name.bucket.bytes().all(is_valid)
        || name.key.is_empty()
        || name.key.split('/').chain([&*name.bucket]).any(|it| matches!(it, "." | ".."))
    {
        return (None, None);
    }
    let request = OriginRequest::for_object(Method::GET, &name.bucket, &name.key);
    let answer = match service.is_managed(&name.bucket, &name.key) {
        true => Box::pin(read::read(service, name, request, true)).await.ok(),
        false => service.forward(request, true).await.ok(),
    };
    let Some(mut answer) = answer.filter(|answer| answer.status == 200) else {
        return (None, None);
    };
    let length = answer.length.unwrap_or(FILE_BYTES_MAX as u64);
    if length > FILE_BYTES_MAX as u64 {
        return (None, None);
    }
    let permit = service.commits.files.acquire_many(length as u32).await.ok();
    let bytes = service.local.collect(&mut answer, length as usize).await;
    (bytes.ok(), permit)
}

/// Reads a request's body if it has at most `bytes_max` bytes. The request still sends it with its framing and trailer.
pub(super) async fn peek<'a>(
    service: &'a Service,
    body: &mut RequestBody,
    bytes_max: usize,
) -> Result<Held<'a>, OriginError> {
    let RequestBody::Stream(stream) = body else { return Ok((Some(Bytes::new()), None)) };
    let length = stream.length.unwrap_or(bytes_max as u64);
    if length > bytes_max as u64 {
        return Ok((None, None));
    }
    // Slow clients can hold the permits for long, so nobody waits for them.
    let Ok(permit) = service.commits.bodies.try_acquire_many(length as u32) else {
        return Ok((None, None));
    };
    // A client that expects `100 Continue` would otherwise wait for the origin's.
    if let Some(awaited) = stream.awaited.take() {
        awaited.notify_one();
    }
    let (mut data, mut last_parts) = (Vec::new(), Vec::new());
    while data.len() <= bytes_max && !matches!(last_parts.last(), Some(BodyPart::End)) {
        match stream.next().await.ok_or(OriginError::BodyAborted)? {
            BodyPart::Data(bytes) => data.extend_from_slice(&bytes),
            part => last_parts.push(part),
        }
    }
    let data = Bytes::from(data);
    let is_whole = data.len() <= bytes_max;
    request::unread(&service.shard, stream, data.clone(), last_parts, None);
    Ok((is_whole.then_some(data), Some(permit)))
}
