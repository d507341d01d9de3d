//! CopyObject, as a GET that streams into a PUT. The library's server-side copy stays within one bucket,
//! takes no source conditions or new metadata, returns no ETag, and on Azure may finish later.

use object_store::GetOptions;

use super::put::write_object;
use super::read::fetch;
use super::store::Store;
use crate::s3_api::call::Call;
use crate::s3_api::condition::Conditions;
use crate::s3_api::copy::{CopyRequest, copied};
use crate::s3_api::described::{ObjectMetadata, describe};
use crate::s3_api::failure::Outcome;
use crate::{AnswerBody, BodyPart, BodySender, OriginAnswer};

pub(super) async fn copy_object(
    from: &Store,
    to: &Store,
    call: &Call,
    request: &CopyRequest,
) -> Outcome<OriginAnswer> {
    let source = fetch(from, &request.source_key, GetOptions::default()).await?;
    Conditions::of(&call.headers, "x-amz-copy-source-").allow_source(source.head())?;
    let object = if request.replaces { describe(call)? } else { source.head().metadata.clone() };
    let (sender, body) = crate::RequestBody::channel(source.meta.size);
    let (_, etag) =
        tokio::try_join!(pump(source.body, sender), write_object(to, call, &object, body))?;
    Ok(copied(call, &ObjectMetadata { etag, ..object }))
}

/// If the source fails, the upload never gets its end marker, so nothing is committed. If the
/// upload stops first, its own result reports the cause.
async fn pump(mut source: AnswerBody, sender: BodySender) -> Outcome<()> {
    while let Some(bytes) = source.next().await {
        if sender.send(BodyPart::Data(bytes?)).await.is_err() {
            return Ok(());
        }
    }
    let _ = sender.send(BodyPart::End).await;
    Ok(())
}
