//! A multipart upload over one connection. Its requests depend on responses, so they are signed
//! while it runs.

use bytes::Bytes;
use nilas_base::Clock;
use nilas_net::percent::encode_query;

use super::connection::Connection;
use super::response::Reading;
use crate::error::Result;
use crate::request::Requester;

/// What is uploaded.
#[derive(Debug)]
pub struct Upload {
    /// Who asks whom.
    pub requester: Requester,
    /// The object's path.
    pub path: String,
    /// The bytes of each part.
    pub part: Bytes,
    /// The number of parts.
    pub parts: u64,
}

impl Upload {
    /// Gives the object's length.
    pub(super) async fn run(&self, connection: &mut Connection, clock: &Clock) -> Result<u64> {
        let request = |method, query: &str, body| {
            self.requester.write(method, (&self.path, query), body, clock.wall())
        };
        let create = request("POST", "uploads=", Bytes::new())?;
        let created = connection.exchange(&create, Reading::Keep).await?;
        let id = created.element("UploadId").ok_or_else(|| created.wrong("no UploadId"))?;
        let mut query = b"uploadId=".to_vec();
        encode_query(id.as_bytes(), &mut query);
        let query = String::from_utf8_lossy(&query);
        let mut list = String::from("<CompleteMultipartUpload>");
        for number in 1..=self.parts {
            let part = request("PUT", &format!("partNumber={number}&{query}"), self.part.clone())?;
            let etag = connection.exchange(&part, Reading::Keep).await?.etag;
            list += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
        }
        let complete = request("POST", &query, (list + "</CompleteMultipartUpload>").into())?;
        let completed = connection.exchange(&complete, Reading::Keep).await?;
        // S3 reports a failed completion under status 200.
        match completed.element("Code") {
            Some(code) => Err(completed.wrong(code)),
            None => Ok(self.parts * self.part.len() as u64),
        }
    }
}
