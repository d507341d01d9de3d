//! An admitted request as the handlers see it, and what happens to its connection afterwards.

use nilas_base::Monotonic;
use nilas_net::head::{RequestHead, Version};
use nilas_net::operation::{Classified, Kind, Operation as S3Operation};
use nilas_net::target::Target;
use nilas_net::terms::Terms;
use nilas_origin::Signer;

use crate::metrics::{Operation, Tier};
use crate::object::identity::NameRef;
use crate::object::mapping::PartAsked;
use crate::s3::access::Sender;
use crate::s3::audit::Notes;
use crate::shard::Shard;
use crate::telemetry::RequestId;

/// A request that has passed authentication.
pub struct Request<'a> {
    pub head: &'a RequestHead<'a>,
    pub target: Target<'a>,
    /// The S3 operation and its options.
    pub classified: Classified,
    /// The sender, and how the body is signed.
    pub sender: Sender,
    /// The request ID, for the response and the logs.
    pub id: RequestId,
    /// When the head was complete.
    pub started: Monotonic,
    /// Facts for the audit log and telemetry.
    pub notes: Notes,
}

impl Request<'_> {
    /// The requested part, if this is a plain read of one part of an object.
    pub fn part(&self) -> Option<PartAsked> {
        let Classified { kind, checksum_mode: checksums, part, .. } = self.classified;
        part.map(|number| PartAsked { number, body: kind == Kind::ServedGet, checksums })
    }
}

/// What happens to the connection after a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Wait for the next request.
    KeepAlive,
    /// Close the connection at once.
    Close,
    /// Close it after the client has had time to read the response, because more of the request may still arrive.
    Linger,
}

impl<'a> Request<'a> {
    /// The requested object; `None` for requests on buckets and the service.
    pub fn name(&self) -> Option<NameRef<'a>> {
        Some(NameRef { bucket: self.target.bucket?, key: self.target.key? })
    }

    /// The signer for origin requests that the node makes on this request's behalf, with the request's terms.
    /// An unauthenticated reader of a public bucket cannot set terms, which would let it spend the node's money.
    pub fn signer(&self, shard: &Shard) -> Signer {
        let signer = &self.sender.grant.signer;
        Terms::of(self.head)
            .filter(|terms| *terms != Terms::default() && !self.sender.is_public())
            .and_then(|terms| shard.access.signer_with_terms(signer, terms))
            .unwrap_or_else(|| signer.clone())
    }

    /// What happens to the connection if the request was read and the response sent completely.
    pub fn next(&self, shard: &Shard) -> Next {
        match self.head.keep_alive() && !shard.s3.drain.closes_after(self.id) {
            true => Next::KeepAlive,
            false => Next::Close,
        }
    }

    /// Whether the response may use chunked transfer encoding.
    pub(crate) fn takes_chunks(&self) -> bool {
        self.head.version() == Version::Http11
    }

    /// Records the response in the metrics and in `notes`.
    pub fn count(&self, shard: &Shard, status: u16, tier: Tier) {
        let latency = shard.reactor.clock().now().since(self.started);
        self.notes.answered(status, tier, latency.as_nanos() as u64);
        let operation = metrics_operation(self.classified.operation);
        shard.counters.request(operation, status, tier, latency.as_nanos() as u64);
        if matches!(operation, Operation::GetObject | Operation::HeadObject)
            && !matches!(tier, Tier::Node)
            && let Some(name) = self.name()
        {
            let bytes = if status < 300 { self.notes.taken_bytes() } else { 0 };
            shard.counters.table_read(name, 1, tier, bytes);
        }
    }
}

/// The metrics' coarser view of an operation.
pub(crate) fn metrics_operation(operation: S3Operation) -> Operation {
    use S3Operation as S3;
    match operation {
        S3::GetObject => Operation::GetObject,
        S3::HeadObject => Operation::HeadObject,
        S3::PutObject | S3::CopyObject => Operation::PutObject,
        S3::DeleteObject | S3::DeleteObjects => Operation::DeleteObject,
        S3::ListObjects | S3::ListObjectsV2 | S3::ListObjectVersions => Operation::ListObjects,
        S3::CreateMultipartUpload
        | S3::UploadPart
        | S3::UploadPartCopy
        | S3::CompleteMultipartUpload
        | S3::AbortMultipartUpload
        | S3::ListParts
        | S3::ListMultipartUploads => Operation::MultipartUpload,
        S3::ListBuckets
        | S3::HeadBucket
        | S3::CreateBucket
        | S3::DeleteBucket
        | S3::GetBucketSubresource
        | S3::PutBucketSubresource
        | S3::DeleteBucketSubresource => Operation::Bucket,
        _ => Operation::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_id_is_sixteen_digits() {
        assert_eq!(&RequestId(0x1234_ABCD).digits(), b"000000001234ABCD");
    }
}
