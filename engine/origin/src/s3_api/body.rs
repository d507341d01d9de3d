//! Request bodies: the length and checksums that a client announces, and small bodies read into memory.

use nilas_net::Code;
use nilas_net::checksum::{Algorithm, Checksum, checksum};

use super::call::Call;
use super::checksums::algorithm_of_header;
use super::failure::{Failure, Outcome, refused, refused_because};
use crate::{BodyFraming, BodyPart, BodyStream, OriginError, RequestBody};

/// The length and checksums that the client announced for a body.
#[derive(Clone, Debug, Default)]
pub(crate) struct Expected {
    pub bytes: Option<u64>,
    /// Content-MD5 and the checksums in headers.
    checksums: Vec<Checksum>,
    /// The algorithms whose checksums must be computed, whether or not the client announced a
    /// value.
    pub algorithms: Vec<Algorithm>,
}

impl Expected {
    /// Reads the announced length and checksums from the request.
    pub(crate) fn of(call: &Call, body: &RequestBody) -> Outcome<Expected> {
        let mut expected = Expected::default();
        for (name, value) in &call.headers {
            let Some(algorithm) = Algorithm::of_header(name.as_str()) else { continue };
            let checksum = Checksum::parse(algorithm, value.as_bytes());
            expected.checksums.push(checksum.ok_or_else(|| malformed(algorithm))?);
            expected.also(Some(algorithm));
        }
        if let RequestBody::Stream(body) = body {
            expected.bytes = body.length;
            if let BodyFraming::AwsChunked { trailer_names, .. } = &body.framing {
                trailer_names.iter().for_each(|name| expected.also(algorithm_of_header(name)));
            }
        }
        Ok(expected)
    }

    /// Adds an algorithm whose checksum must be computed.
    pub(crate) fn also(&mut self, algorithm: Option<Algorithm>) {
        self.algorithms.extend(algorithm.filter(|known| !self.algorithms.contains(known)));
    }

    pub(crate) fn check(&self, digests: &[Checksum]) -> Outcome<()> {
        let holds = |expected: &Checksum| digests.contains(expected);
        match self.checksums.iter().find(|expected| !holds(expected)) {
            Some(expected) => Err(mismatch(expected.algorithm())),
            None => Ok(()),
        }
    }
}

fn malformed(algorithm: Algorithm) -> Failure {
    match algorithm {
        Algorithm::Md5 => refused(Code::InvalidDigest),
        other => {
            let message = format!("Value for {} header is invalid.", other.header_name());
            refused_because(Code::InvalidRequest, message)
        }
    }
}

fn mismatch(algorithm: Algorithm) -> Failure {
    let name = algorithm.name();
    let message = format!("The {name} you specified did not match the calculated checksum.");
    refused_because(Code::BadDigest, message)
}

/// Receives a body of at most `bytes_max` into memory.
pub(crate) async fn receive_small(
    body: RequestBody,
    mut expected: Expected,
    bytes_max: usize,
) -> Outcome<Vec<u8>> {
    let mut all = Vec::new();
    if let RequestBody::Stream(mut body) = body {
        while let Some(step) = next_step(&mut body).await? {
            match step {
                Step::Data(bytes) if all.len() + bytes.len() > bytes_max => {
                    return Err(refused(Code::MaxMessageLengthExceeded));
                }
                Step::Data(bytes) => all.extend_from_slice(&bytes),
                Step::Trailer(trailer) => expect_trailer(&mut expected, &trailer)?,
            }
        }
    }
    let digests: Vec<Checksum> =
        expected.checksums.iter().map(|sum| checksum(sum.algorithm(), &all)).collect();
    expected.check(&digests)?;
    Ok(all)
}

pub(crate) enum Step {
    Data(bytes::Bytes),
    Trailer(Vec<(String, String)>),
}

/// The next data or trailer of a body, or `None` at its end.
pub(crate) async fn next_step(body: &mut BodyStream) -> Outcome<Option<Step>> {
    match body.next().await {
        Some(BodyPart::Data(bytes)) => Ok(Some(Step::Data(bytes))),
        Some(BodyPart::Trailer(trailer)) => Ok(Some(Step::Trailer(trailer))),
        Some(BodyPart::End) => Ok(None),
        None => Err(OriginError::BodyAborted.into()),
    }
}

pub(crate) fn expect_trailer(expected: &mut Expected, trailer: &[(String, String)]) -> Outcome<()> {
    for (name, value) in trailer {
        let Some(algorithm) = algorithm_of_header(name) else { continue };
        if !expected.algorithms.contains(&algorithm) {
            let message = format!("the trailer {name} was not announced by x-amz-trailer");
            return Err(refused_because(Code::MalformedTrailerError, message));
        }
        let checksum = Checksum::parse(algorithm, value.as_bytes());
        expected.checksums.push(checksum.ok_or_else(|| malformed(algorithm))?);
    }
    Ok(())
}
