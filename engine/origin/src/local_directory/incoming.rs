//! Receives request bodies. A body streams to a temporary file and is hashed on the way. It becomes
//! an object only if its length and checksums match those that the client announced.

use std::collections::BTreeMap;
use std::io::Write;

use nilas_net::Code;
use nilas_net::checksum::{Algorithm, Checksum, Hasher};

use super::bucket::{Bucket, Temporary};
use super::file_body::blocking;
use super::sidecar::Sidecar;
use crate::RequestBody;
use crate::s3_api::body::{Expected, Step, expect_trailer, next_step};
use crate::s3_api::checksums::algorithm_of_header;
use crate::s3_api::failure::{Outcome, refused};

/// A body that is complete, verified and synced to disk.
#[derive(Debug)]
pub(super) struct Received {
    pub(super) file: Temporary,
    pub(super) bytes: u64,
    pub(super) md5: Checksum,
    /// By header name, as base64.
    pub(super) checksums: BTreeMap<String, String>,
}

/// Writes a file and hashes its bytes.
#[derive(Debug)]
pub(super) struct Writer {
    file: Temporary,
    bytes: u64,
    hashers: Vec<Hasher>,
}

impl Writer {
    /// Creates an empty file. The writer computes its MD5 and its checksums by `algorithms`.
    pub(super) fn begin(bucket: &Bucket, algorithms: &[Algorithm]) -> Outcome<Writer> {
        let others = algorithms.iter().copied().filter(|known| *known != Algorithm::Md5);
        let hashers = std::iter::once(Algorithm::Md5).chain(others).map(Hasher::new).collect();
        Ok(Writer { file: bucket.temporary()?, bytes: 0, hashers })
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Outcome<()> {
        self.hashers.iter_mut().for_each(|hasher| hasher.update(bytes));
        self.bytes += bytes.len() as u64;
        Ok(self.file.file.write_all(bytes)?)
    }

    /// Syncs the file and returns its checksums.
    pub(super) fn finish(self) -> Outcome<Received> {
        self.finish_verified(&Expected::default())
    }

    fn finish_verified(self, expected: &Expected) -> Outcome<Received> {
        if expected.bytes.is_some_and(|bytes| bytes != self.bytes) {
            return Err(refused(Code::IncompleteBody));
        }
        let digests: Vec<Checksum> = self.hashers.into_iter().map(Hasher::finish).collect();
        expected.check(&digests)?;
        self.file.file.sync_all()?;
        let checksums = digests[1..]
            .iter()
            .map(|sum| (sum.algorithm().header_name().to_owned(), sum.base64()))
            .collect();
        Ok(Received { file: self.file, bytes: self.bytes, md5: digests[0], checksums })
    }
}

/// The algorithms of an object's checksums.
pub(super) fn algorithms_of(sidecar: &Sidecar) -> Vec<Algorithm> {
    sidecar.checksums.keys().filter_map(|name| algorithm_of_header(name)).collect()
}

/// Receives a body into a temporary file in the bucket.
pub(super) async fn receive(
    bucket: &Bucket,
    body: RequestBody,
    mut expected: Expected,
) -> Outcome<Received> {
    let (begun, algorithms) = (bucket.clone(), expected.algorithms.clone());
    let mut writer = blocking(move || Writer::begin(&begun, &algorithms)).await?;
    if let RequestBody::Stream(mut body) = body {
        while let Some(step) = next_step(&mut body).await? {
            match step {
                Step::Data(bytes) => {
                    writer = blocking(move || writer.write(&bytes).map(|()| writer)).await?;
                }
                Step::Trailer(trailer) => expect_trailer(&mut expected, &trailer)?,
            }
        }
    }
    blocking(move || writer.finish_verified(&expected)).await
}
