//! One request on its way through a story: what it is, who sent it, when it began, and what becomes
//! of its connection afterwards.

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

/// A request that was admitted.
pub struct Request<'a> {
    /// Its head.
    pub head: &'a RequestHead<'a>,
    /// Bucket and key.
    pub target: Target<'a>,
    /// What it asks for.
    pub classified: Classified,
    /// Who sent it, and what was signed of its body.
    pub sender: Sender,
    /// Its id, for the answer and for whoever reports it.
    pub id: RequestId,
    /// When its head was whole.
    pub started: Monotonic,
    /// What an audit would tell of it.
    pub notes: Notes,
}

impl Request<'_> {
    /// What it asks of a part of an object, if that is all it asks for.
    pub fn part(&self) -> Option<PartAsked> {
        let Classified { kind, checksum_mode: checksums, part, .. } = self.classified;
        part.map(|number| PartAsked { number, body: kind == Kind::ServedGet, checksums })
    }
}

/// What becomes of the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// The next request may come.
    KeepAlive,
    /// It is closed: the answer was complete, and nothing more is to come.
    Close,
    /// It is closed once the client has had time to read the answer: more of its request may come.
    Linger,
}

impl<'a> Request<'a> {
    /// The object it names; `None` for requests on buckets and the service.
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

    /// What follows a complete answer to a request whose body was read.
    pub fn next(&self, shard: &Shard) -> Next {
        match self.head.keep_alive() && !shard.s3.drain.closes_after(self.id) {
            true => Next::KeepAlive,
            false => Next::Close,
        }
    }

    /// Whether the answer may come in HTTP chunks.
    pub fn takes_chunks(&self) -> bool {
        self.head.version() == Version::Http11
    }

    /// Counts the answer.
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
pub fn metrics_operation(operation: S3Operation) -> Operation {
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
