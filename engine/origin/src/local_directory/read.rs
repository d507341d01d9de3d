//! GetObject and HeadObject from a file. Conditions, ranges and headers are `s3_api::read`.

use std::sync::Arc;

use bytes::Bytes;
use nilas_base::ByteRange;
use nilas_net::{Code, S3Error};

use super::bucket::sync_name;
use super::call::Call;
use super::file_body::{blocking, read_exactly, stream};
use super::object::{StoredObject, if_present};
use crate::s3_api::call::check_key;
use crate::s3_api::failure::{Failure, Outcome};
use crate::s3_api::read::{check_read, read_response};
use crate::{AnswerBody, BODY_PART_BYTES_MAX, OriginAnswer, OriginRequest};

/// Handles a GET or a HEAD of an object.
pub(super) async fn read(call: Call) -> Outcome<OriginAnswer> {
    check_read(&call)?;
    let planned = blocking(move || plan(&call)).await?;
    Ok(match planned {
        Planned::Answer(response) => response,
        Planned::Stream { head, object, range } => {
            let body = stream(Arc::new(object.file), range);
            OriginAnswer { status: head.status, headers: head.headers, body, length: head.length }
        }
    })
}

enum Planned {
    Answer(OriginAnswer),
    Stream { head: OriginAnswer, object: Box<StoredObject>, range: ByteRange },
}

fn plan(call: &Call) -> Outcome<Planned> {
    let bucket = call.bucket()?;
    check_key(&call.key)?;
    let object = StoredObject::open(&bucket, &call.key)?.ok_or_else(|| {
        Failure::Refused(S3Error::new(Code::NoSuchKey).with("Key", call.key.clone()))
    })?;
    if call.headers.contains_key(OriginRequest::DURABLE_READ_HEADER) {
        // The writer may be between the rename and the sync, or may have been killed there.
        if_present(sync_name(&object.path))?;
    }
    let (mut head, range) = read_response(call, object.head())?;
    let Some(range) = range else { return Ok(Planned::Answer(head)) };
    if range.len() > BODY_PART_BYTES_MAX as u64 {
        return Ok(Planned::Stream { head, object: Box::new(object), range });
    }
    head.body = AnswerBody::whole(Bytes::from(read_exactly(&object.file, range)?));
    Ok(Planned::Answer(head))
}
