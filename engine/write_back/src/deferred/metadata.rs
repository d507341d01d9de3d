//! Completes the deferred upload of a manifest, a manifest list or table metadata with one PUT. These files are never
//! dirty: the PUT is relayed and passes the commit barrier like a client's own.

use std::rc::Rc;

use http::Method;
use nilas_ec::mutation::Loss;
use nilas_ec::partition::{Body, Completion, Headers, Name, Object, Part};
use nilas_net::operation::Operation;
use nilas_origin::{OriginAnswer, OriginRequest};

use crate::call::{CallV2, ReplyV2};
use crate::overlay::{Failure, route_object};
use crate::service::Service;
use crate::{content, multipart, request};

/// `None` if the completion must be relayed.
pub(super) async fn complete(
    service: &Rc<Service>,
    name: &Name,
    request: &OriginRequest,
    mut completion: Completion,
) -> Result<Option<OriginAnswer>, Failure> {
    let id = multipart::upload_id(request);
    // The origin checks these for the PUT.
    completion.headers.retain(|(name, _)| !multipart::is_condition(name));
    let call = CallV2::Assemble(name.clone(), id.clone(), completion);
    let reply = service.call_v2(name, &call, Service::READ_PATIENCE).await?;
    let ReplyV2::Assembled(Object { etag, headers, checksums, body: Body::Whole(part) }) = reply
    else {
        return Ok(None);
    };
    let mut put = put_request(name, request, &headers, &part);
    put.body = content::request_body(service, part.content, None);
    let stored = if Loss::CompletionSkipsBarrier.is_planted() {
        service.forward(put, false).await?
    } else {
        let routed = route_object(service, name, put, Operation::PutObject, false).await;
        routed.map_err(content::blame_stores)?
    };
    if stored.status != 200 {
        // The upload stays open, so that the client can repeat or abort it.
        return Ok(Some(stored));
    }
    let (closing, closed) = (Rc::clone(service), name.clone());
    service.shard.spawn(async move {
        // An upload that stays open is released when it has been idle.
        let call = CallV2::CloseDeferred(closed.clone(), id);
        drop(closing.call_v2(&closed, &call, Service::READ_PATIENCE).await);
    });
    let etag = request::header(&stored.headers, "etag").unwrap_or(&etag);
    Ok(Some(multipart::completed(service, name, request, etag, &checksums)))
}

/// The PUT without its body. It keeps those headers of the completion that describe neither its body nor the object.
fn put_request(
    name: &Name,
    completion: &OriginRequest,
    headers: &Headers,
    part: &Part,
) -> OriginRequest {
    let mut put = OriginRequest::for_object(Method::PUT, &name.bucket, &name.key);
    for (header, value) in &completion.headers {
        if !header.as_str().starts_with("x-amz-") && !request::is_stored(header.as_str()) {
            put.headers.append(header, value.clone());
        }
    }
    request::set_headers(&mut put.headers, headers);
    content::set_digests(&mut put, part);
    put
}
