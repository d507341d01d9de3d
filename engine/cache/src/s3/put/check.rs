//! Verifies a request body as it streams: `aws-chunked` framing and chunk signatures, the signed payload hash,
//! checksums in headers and trailers, and `Content-MD5`.

use bytes::Bytes;
use nilas_net::S3Error;
use nilas_net::aws_chunked::{AwsChunkedDecoder, Step};
use nilas_net::checksum::BodyChecks;

use crate::s3::request::Request;

pub(super) struct Check {
    chunks: Option<AwsChunkedDecoder>,
    checks: BodyChecks,
}

impl Check {
    /// Sets up the checks that the request's headers call for.
    pub(super) fn new(request: &Request<'_>) -> Result<Check, S3Error> {
        let payload = request.sender.payload;
        let checks = BodyChecks::of(request.head, payload, request.classified.operation)?;
        let chunks = match payload.is_streaming() {
            true => {
                let chain = request.sender.chain.clone();
                Some(AwsChunkedDecoder::of(request.head, payload, chain)?)
            }
            false => None,
        };
        Ok(Check { chunks, checks })
    }

    /// The length without the `aws-chunked` framing, if the body has that framing.
    pub(super) fn decoded_length(&self) -> Option<u64> {
        self.chunks.as_ref().map(AwsChunkedDecoder::decoded_length)
    }

    /// Adds a piece of the HTTP body to the checks, and returns the object's bytes in it.
    pub(super) fn pass(&mut self, piece: Bytes) -> Result<Vec<Bytes>, S3Error> {
        let Some(chunks) = &mut self.chunks else {
            self.checks.update(&piece);
            return Ok(vec![piece]);
        };
        let mut decoded = Vec::new();
        let mut input = &piece[..];
        while let Step::Data(data) = chunks.step(&mut input)? {
            self.checks.update(data);
            decoded.push(piece.slice_ref(data));
        }
        Ok(decoded)
    }

    /// Finishes all checks, and returns the trailer.
    pub(super) fn end(self) -> Result<Vec<(String, String)>, S3Error> {
        let Check { chunks, mut checks } = self;
        let mut trailer = Vec::new();
        if let Some(chunks) = chunks {
            chunks.finish()?;
            trailer = chunks.trailer().to_vec();
            for (name, value) in &trailer {
                checks.trailer(name, value)?;
            }
        }
        checks.finish()?;
        Ok(trailer)
    }
}
