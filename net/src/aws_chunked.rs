//! Bodies in S3's chunked encoding (`Content-Encoding: aws-chunked`). `decoder` removes the framing
//! and verifies chunk and trailer signatures. `encoder` frames a body again with another
//! credential.
//!
//! Trailing checksums are returned, not verified; see [`crate::checksum::BodyChecks`].

mod decoder;
mod encoder;
#[cfg(test)]
mod tests;

pub use decoder::AwsChunkedDecoder;
pub use encoder::{AwsChunkedEncoder, ENCODER_CHUNK_BYTES, encoded_length};

pub use crate::chunked::Step;

/// Includes the chunk signature.
pub(crate) const CHUNK_LINE_BYTES_MAX: usize = 512;
/// S3's limit on a single upload. The decoder does not buffer chunks, so it needs no lower limit.
pub(crate) const CHUNK_BYTES_MAX: u64 = 5 * nilas_base::GIB;
/// Limit on all trailer lines together.
pub(crate) const TRAILER_BYTES_MAX: usize = 4 * 1024;
pub(crate) const TRAILER_FIELDS_MAX: usize = 16;

const SIGNATURE_EXTENSION: &str = "chunk-signature=";
const TRAILER_SIGNATURE: &str = "x-amz-trailer-signature";
