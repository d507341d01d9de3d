//! Tests what write-back of multipart uploads needs from the origin: S3's multipart ETags, and a
//! conditional CompleteMultipartUpload that can be repeated after its condition has failed.
//! Completions are not raced: SeaweedFS lets several win if they overlap.

use http::Method;
use nilas_net::checksum::{Algorithm, checksum};

use super::client::{Client, Reply};
use crate::{Condition, LogError as Error, etag_of};

/// An upload of one part, ready to be completed.
struct Upload {
    /// `uploadId=...`
    query_raw: String,
    part_etag: String,
    /// The ETag that the object must get.
    etag: String,
}

/// Fails with [`Error::Invalid`] if multipart uploads must be relayed.
pub(super) async fn check(client: &Client<'_>) -> Result<(), Error> {
    let key = client.new_key();
    let first = start(client, &key).await?;
    let reply = complete(client, &key, &first, Condition::Absent).await?;
    client.require_success(&reply, "CompleteMultipartUpload with If-None-Match: *")?;
    if reply.etag().as_ref() != Some(&first.etag) {
        return Err(client.unsuitable("its multipart ETags are not computed as S3 does"));
    }

    let upload = start(client, &key).await?;
    let reply = complete(client, &key, &upload, Condition::Absent).await?;
    client.require_refusal(&reply, "If-None-Match: * on CompleteMultipartUpload")?;
    let reply = complete(client, &key, &upload, Condition::Matches(&upload.etag)).await?;
    client.require_refusal(&reply, "If-Match on CompleteMultipartUpload")?;
    client.require_stored(&key, &first.etag).await?;

    let reply = complete(client, &key, &upload, Condition::Matches(&first.etag)).await?;
    client.require_success(&reply, "CompleteMultipartUpload after a failed condition")?;
    client.require_stored(&key, &upload.etag).await
}

async fn start(client: &Client<'_>, key: &str) -> Result<Upload, Error> {
    let reply = client.send(client.request(Method::POST, key, "uploads".to_owned())).await?;
    client.require_success(&reply, "CreateMultipartUpload")?;
    let id = reply.field("UploadId").filter(|id| !id.is_empty());
    let id = id.ok_or_else(|| client.unsuitable("CreateMultipartUpload returned no upload ID"))?;
    let abort = client.request(Method::DELETE, key, String::new()).with_query(&[("uploadId", &id)]);
    let query_raw = abort.query_raw;
    client.delete_later(key, query_raw.clone());

    let body = client.new_body();
    let request = client.request(Method::PUT, key, format!("partNumber=1&{query_raw}"));
    let reply = client.write(request, &body, Condition::None).await?;
    client.require_success(&reply, "UploadPart")?;
    let part_etag = etag_of(&body);
    if reply.etag().as_ref() != Some(&part_etag) {
        return Err(client.unsuitable("the ETag of a part is not the MD5 of its content"));
    }
    let digests = checksum(Algorithm::Md5, body.as_bytes());
    let etag = format!("\"{}-1\"", checksum(Algorithm::Md5, digests.bytes()).hex());
    Ok(Upload { query_raw, part_etag, etag })
}

async fn complete(
    client: &Client<'_>,
    key: &str,
    upload: &Upload,
    condition: Condition<'_>,
) -> Result<Reply, Error> {
    let body = format!(
        "<CompleteMultipartUpload xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><Part>\
         <PartNumber>1</PartNumber><ETag>{}</ETag></Part></CompleteMultipartUpload>",
        upload.part_etag
    );
    let request = client.request(Method::POST, key, upload.query_raw.clone());
    client.write(request, &body, condition).await
}
