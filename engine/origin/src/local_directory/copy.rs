//! CopyObject. The copy is written like any other object, so its ETag is the MD5 of its bytes.

use nilas_base::ByteRange;
use nilas_net::Code;

use super::call::Call;
use super::commit::{Content, commit};
use super::file_body::{blocking, read_exactly};
use super::incoming::{Writer, algorithms_of};
use super::object::StoredObject;
use super::put::complete_sidecar;
use crate::s3_api::condition::Conditions;
use crate::s3_api::copy::{CopyRequest, copied};
use crate::s3_api::described::describe;
use crate::s3_api::failure::{Outcome, refused};
use crate::{BODY_PART_BYTES_MAX, OriginAnswer};

/// Handles `PUT /bucket/key` with a source.
pub(super) async fn copy_object(call: Call) -> Outcome<OriginAnswer> {
    blocking(move || copy(&call)).await
}

fn copy(call: &Call) -> Outcome<OriginAnswer> {
    let CopyRequest { source_bucket, source_key, replaces } = CopyRequest::of(call)?;
    let conditions = Conditions::of(&call.headers, "");
    conditions.check_write_form()?;
    let source = StoredObject::open(&call.bucket_named(&source_bucket)?, &source_key)?
        .ok_or_else(|| refused(Code::NoSuchKey))?;
    Conditions::of(&call.headers, "x-amz-copy-source-").allow_source(source.head())?;
    let described = if replaces { describe(call)? } else { source.sidecar.clone() };

    let bucket = call.bucket()?;
    let mut writer = Writer::begin(&bucket, &algorithms_of(&source.sidecar))?;
    copy_bytes(&source, &mut writer)?;
    let received = writer.finish()?;
    let sidecar = complete_sidecar(described, &received);
    let response = copied(call, &sidecar);
    commit(&bucket, &call.key, Content { file: received.file, sidecar }, &conditions, || Ok(()))?;
    Ok(response)
}

fn copy_bytes(source: &StoredObject, writer: &mut Writer) -> Outcome<()> {
    let mut at = 0;
    while at < source.bytes {
        let piece = ByteRange::new(at, source.bytes.min(at + BODY_PART_BYTES_MAX as u64));
        writer.write(&read_exactly(&source.file, piece)?)?;
        at = piece.end;
    }
    Ok(())
}
