//! Checks the completion of a multipart upload as S3 does, and computes the object's ETag and checksum. A completion that
//! fails a check is not refused here but relayed, so that the client gets the origin's own error.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use crc_fast::{CrcAlgorithm, checksum_combine};
use nilas_ec::partition::{Body, Completion, Headers, Object, Part, Upload};
use nilas_net::checksum::{Algorithm, Checksum, checksum};

use crate::content;

const TYPE_HEADER: &str = "x-amz-checksum-type";

/// The object; `None` if the completion must be relayed.
pub(super) fn assemble(
    upload: &Upload,
    upload_id: String,
    completion: Completion,
    part_bytes_min: u64,
) -> Option<Object> {
    let Completion { parts: listed, headers } = completion;
    let lists_checksums = !listed.first()?.2.is_empty();
    let mut parts: Vec<Part> = Vec::new();
    for (number, md5, checksums) in &listed {
        let part = upload.parts.get(number).filter(|part| part.md5 == *md5)?;
        let follows = parts
            .last()
            .is_none_or(|last| last.number < *number && last.content.length() >= part_bytes_min);
        (follows && checksums.first() == part.checksum.as_ref().filter(|_| lists_checksums))
            .then_some(())?;
        parts.push(part.clone());
    }
    let checksums = match find(&upload.headers, "x-amz-checksum-algorithm") {
        Some(algorithm) => object_checksums(
            algorithm,
            find(&upload.headers, TYPE_HEADER),
            &parts,
            lists_checksums,
        )?,
        None => (!lists_checksums).then(Headers::new)?,
    };
    let length: u64 = parts.iter().map(|part| part.content.length()).sum();
    let holds = |(name, value): &(String, String)| match &**name {
        "x-amz-mp-object-size" => *value == length.to_string(),
        _ => find(&checksums, name) == Some(value),
    };
    headers.iter().all(holds).then_some(())?;
    let etag = content::multipart_etag(&parts.iter().map(|part| part.md5).collect::<Vec<_>>());
    let body = Body::Parts { upload_id, parts, lists_checksums, headers };
    Some(Object { etag, headers: upload.headers.clone(), checksums, body })
}

fn find<'a>(headers: &'a Headers, name: &str) -> Option<&'a str> {
    headers.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
}

/// The checksum headers of an upload that was created with an algorithm.
fn object_checksums(
    algorithm: &str,
    kind: Option<&str>,
    parts: &[Part],
    lists_checksums: bool,
) -> Option<Headers> {
    let algorithm =
        Algorithm::ALL.into_iter().find(|it| it.name().eq_ignore_ascii_case(algorithm))?;
    let of_part = |part: &Part| {
        let (_, value) =
            part.checksum.as_ref().filter(|(name, _)| name == algorithm.header_name())?;
        Checksum::parse(algorithm, value.as_bytes())
    };
    let digests: Vec<Checksum> = parts.iter().map(of_part).collect::<Option<_>>()?;
    let is_consecutive = usize::from(parts.last()?.number) == parts.len();
    let kind =
        kind.unwrap_or(if algorithm == Algorithm::Crc64Nvme { "FULL_OBJECT" } else { "COMPOSITE" });
    let value = match kind {
        "COMPOSITE" if lists_checksums && is_consecutive => {
            let joined: Vec<u8> = digests.iter().flat_map(Checksum::bytes).copied().collect();
            format!("{}-{}", checksum(algorithm, &joined).base64(), parts.len())
        }
        "FULL_OBJECT" if is_consecutive => combined_crc(algorithm, &digests, parts)?,
        _ => return None,
    };
    Some(vec![
        (algorithm.header_name().to_owned(), value),
        (TYPE_HEADER.to_owned(), kind.to_owned()),
    ])
}

/// The CRC of the parts' concatenation, in base64.
fn combined_crc(algorithm: Algorithm, digests: &[Checksum], parts: &[Part]) -> Option<String> {
    let crc = match algorithm {
        Algorithm::Crc32 => CrcAlgorithm::Crc32IsoHdlc,
        Algorithm::Crc32C => CrcAlgorithm::Crc32Iscsi,
        Algorithm::Crc64Nvme => CrcAlgorithm::Crc64Nvme,
        Algorithm::Sha1 | Algorithm::Sha256 | Algorithm::Md5 => return None,
    };
    let number =
        |digest: &Checksum| digest.bytes().iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
    let mut combined = number(digests.first()?);
    for (digest, part) in
        digests.iter().zip(parts).skip(1).filter(|(_, part)| part.content.length() > 0)
    {
        combined = checksum_combine(crc, combined, number(digest), part.content.length());
    }
    Some(BASE64.encode(&combined.to_be_bytes()[8 - algorithm.digest_bytes()..]))
}
