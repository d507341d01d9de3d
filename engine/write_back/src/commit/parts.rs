//! Commit files that are written as multipart uploads, as some clients write every file. The origin does not return the
//! parts of an open upload, and the completion may come through another node. So the owner of the key's partition keeps a
//! copy of the first part in memory, which is all of a small file.

use std::cell::RefCell;
use std::collections::VecDeque;

use bytes::Bytes;
use nilas_ec::partition::Name;
use nilas_ec::wire::Payload;
use nilas_origin::{OriginError, OriginRequest};
use serde::{Deserialize, Serialize};

use super::Knowledge;
use super::read::{self, Content};
use crate::call::{CallV2, ReplyV2};
use crate::multipart::{self, COMPLETION_BYTES_MAX};
use crate::overlay::Handled;
use crate::request;
use crate::service::Service;

/// The longest part that is kept. It must fit into a message.
const PART_BYTES_MAX: usize = 2 << 20;
/// What one shard keeps. The oldest parts go first.
const KEPT_BYTES_MAX: usize = 8 << 20;
const KEPT_PARTS_MAX: usize = 256;

/// A part, as a completion names it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartId {
    name: Name,
    upload_id: String,
    etag: [u8; 16],
}

/// The parts that a shard keeps. One that is too long has no bytes.
#[derive(Default)]
pub(crate) struct Kept(RefCell<VecDeque<(PartId, Bytes)>>);

impl Kept {
    pub(crate) fn keep(&self, id: PartId, bytes: &[u8]) {
        let mut parts = self.0.borrow_mut();
        parts.push_back((id, Bytes::copy_from_slice(bytes)));
        while parts.len() > KEPT_PARTS_MAX
            || parts.iter().map(|(_, bytes)| bytes.len()).sum::<usize>() > KEPT_BYTES_MAX
        {
            parts.pop_front();
        }
    }

    pub(crate) fn get(&self, id: &PartId) -> Option<Payload> {
        let parts = self.0.borrow();
        parts.iter().rfind(|(other, _)| other == id).map(|(_, bytes)| Payload(bytes.clone()))
    }
}

/// Relays a part of a commit file, and has it kept if it is the first.
pub(crate) async fn upload_part(
    service: &Service,
    name: &Name,
    mut request: OriginRequest,
    is_own: bool,
) -> Handled {
    if service.local.view().layout.policies.is_empty()
        || request::parameter(&request, "partNumber").as_deref() != Some("1")
    {
        return Ok(service.forward(request, is_own).await?);
    }
    let upload_id = multipart::upload_id(&request);
    let (content, _permit) = read::peek(service, &mut request.body, PART_BYTES_MAX).await?;
    let answer = service.forward(request, is_own).await?;
    let etag = request::etag_md5(&answer.headers);
    if let Some(etag) = etag.filter(|_| content != Err(Knowledge::Interrupted)) {
        let id = PartId { name: name.clone(), upload_id, etag };
        let call = CallV2::KeepPart(id, Payload(content.unwrap_or_default()));
        // Without it, the completion only waits for more.
        let _ = service.call_v2(name, &call, Service::BRIEF_PATIENCE).await;
    }
    Ok(answer)
}

/// The content of the file that a request completes.
pub(super) async fn content(
    service: &Service,
    name: &Name,
    request: &mut OriginRequest,
) -> Result<Content, OriginError> {
    let (body, _permit) = read::peek(service, &mut request.body, COMPLETION_BYTES_MAX).await?;
    let etag = match body.ok().and_then(|body| multipart::parse_parts(&body)).as_deref() {
        Some([(_, etag, _)]) => *etag,
        Some(_) => return Ok(Err(Knowledge::Partial)),
        None => return Ok(Err(Knowledge::Interrupted)),
    };
    let id = PartId { name: name.clone(), upload_id: multipart::upload_id(request), etag };
    let call = CallV2::FetchPart(id);
    Ok(match service.call_v2(name, &call, Service::BRIEF_PATIENCE).await {
        Ok(ReplyV2::Part(Some(bytes))) => Ok(bytes.0),
        _ => Err(Knowledge::Interrupted),
    })
}
