//! Multipart uploads: S3's limits on parts, and the responses that begin and complete an upload.

use bytes::Bytes;
use nilas_net::{Code, S3Error};

use super::body::{Expected, receive_small};
use super::call::Call;
use super::checksums::write_checksums;
use super::described::ObjectMetadata;
use super::document::{CompletedPart, read_completed_parts};
use super::failure::{Outcome, refused, refused_because, xml_answer};
use super::xml::XmlWriter;
use crate::{OriginAnswer, RequestBody};

/// S3's limit on part numbers.
const PART_NUMBER_MAX: u32 = 10_000;

/// S3's lower limit on every part but the last.
const PART_BYTES_MIN: u64 = 5 * 1024 * 1024;

/// Bytes of a list of all parts, with their checksums.
const PART_LIST_BYTES_MAX: usize = 4 * 1024 * 1024;

pub(crate) fn part_number(call: &Call) -> Outcome<u32> {
    let number = call.number("partNumber", 0)?;
    if (1..=PART_NUMBER_MAX).contains(&number) {
        return Ok(number);
    }
    let message =
        format!("Part number must be an integer between 1 and {PART_NUMBER_MAX}, inclusive");
    Err(refused_because(Code::InvalidArgument, message))
}

/// The body of CompleteMultipartUpload.
pub(crate) async fn read_part_list(body: RequestBody) -> Outcome<Vec<CompletedPart>> {
    // Checksums in the request's headers apply to the object, not to this body.
    let list = receive_small(body, Expected::default(), PART_LIST_BYTES_MAX).await?;
    read_completed_parts(&list, PART_NUMBER_MAX as usize)
}

pub(crate) fn check_part_order(named: &[CompletedPart]) -> Outcome<()> {
    if named.windows(2).any(|pair| pair[0].number >= pair[1].number) {
        return Err(refused(Code::InvalidPartOrder));
    }
    Ok(())
}

/// `parts` are numbers and sizes in bytes.
pub(crate) fn check_part_sizes(
    mut parts: impl DoubleEndedIterator<Item = (u32, u64)>,
) -> Outcome<()> {
    parts.next_back();
    let Some((number, _)) = parts.find(|(_, bytes)| *bytes < PART_BYTES_MIN) else { return Ok(()) };
    let error = S3Error::new(Code::EntityTooSmall)
        .with("PartNumber", number.to_string())
        .with("MinSizeAllowed", PART_BYTES_MIN.to_string());
    Err(error.into())
}

pub(crate) fn check_size(call: &Call, bytes: u64) -> Outcome<()> {
    match call.header("x-amz-mp-object-size")? {
        Some(said) if said.parse() != Ok(bytes) => {
            let message =
                format!("x-amz-mp-object-size is {said}, but the parts total {bytes} bytes");
            Err(refused_because(Code::InvalidRequest, message))
        }
        _ => Ok(()),
    }
}

pub(crate) fn initiated(call: &Call, id: &str) -> OriginAnswer {
    let xml = XmlWriter::document("InitiateMultipartUploadResult", |xml| {
        xml.text("Bucket", &call.bucket_name);
        xml.text("Key", &call.key);
        xml.text("UploadId", id);
    });
    xml_answer(200, Bytes::from(xml))
}

pub(crate) fn completed(call: &Call, object: &ObjectMetadata) -> OriginAnswer {
    let xml = XmlWriter::document("CompleteMultipartUploadResult", |xml| {
        xml.text("Location", &format!("/{}/{}", call.bucket_name, call.key));
        xml.text("Bucket", &call.bucket_name);
        xml.text("Key", &call.key);
        xml.text("ETag", &format!("\"{}\"", object.etag));
        write_checksums(xml, &object.checksums);
        xml.optional("ChecksumType", object.checksum_type.as_deref());
    });
    xml_answer(200, xml.into())
}
