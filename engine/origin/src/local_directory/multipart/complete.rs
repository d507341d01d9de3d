//! CompleteMultipartUpload joins the listed parts into one file. As on S3, its ETag is the MD5 of
//! the parts' MD5s, followed by their count. The commit checks under the bucket's lock that the
//! upload is still open.

use std::collections::BTreeMap;
use std::fs::File;

use nilas_base::ByteRange;
use nilas_net::checksum::{Algorithm, Checksum, checksum};
use nilas_net::{Code, S3Error};

use super::super::bucket::Bucket;
use super::super::call::Call;
use super::super::commit::{Content, commit};
use super::super::file_body::{blocking, read_exactly};
use super::super::incoming::{Received, Writer};
use super::super::object::if_present;
use super::super::sidecar::Sidecar;
use super::part::Part;
use super::upload::Upload;
use crate::s3_api::condition::Conditions;
use crate::s3_api::document::CompletedPart;
use crate::s3_api::failure::{Failure, Outcome, refused};
use crate::s3_api::multipart::{
    check_part_order, check_part_sizes, check_size, completed, read_part_list,
};
use crate::{BODY_PART_BYTES_MAX, OriginAnswer, RequestBody};

/// Handles `POST /bucket/key?uploadId`.
pub(in super::super) async fn complete_upload(
    call: Call,
    body: RequestBody,
) -> Outcome<OriginAnswer> {
    call.allow_parameters(&["uploadId"])?;
    call.allow_headers(&["x-amz-checksum-", "x-amz-mp-object-size"])?;
    let named = read_part_list(body).await?;
    blocking(move || complete(&call, &named)).await
}

fn complete(call: &Call, named: &[CompletedPart]) -> Outcome<OriginAnswer> {
    let conditions = Conditions::of(&call.headers, "");
    conditions.check_write_form()?;
    let bucket = call.bucket()?;
    let upload = Upload::open(&bucket, call)?;
    let parts = listed_parts(&upload, named)?;
    let received = join(&bucket, &upload, &parts)?;
    check_size(call, received.bytes)?;
    let sidecar = sidecar_of(&upload, &parts, &received)?;
    check_checksums(call, &sidecar)?;
    let response = completed(call, &sidecar);
    let content = Content { file: received.file, sidecar };
    commit(&bucket, &call.key, content, &conditions, || upload.check_is_open())?;
    let _lock = bucket.lock()?;
    // The object is committed, so a failure to remove the parts only wastes space.
    if let Err(error) = upload.remove() {
        tracing::warn!(%error, upload = upload.id, "cannot remove the parts of a completed \
            multipart upload; the object is stored, but the parts still use disk space");
    }
    Ok(response)
}

fn listed_parts(upload: &Upload, named: &[CompletedPart]) -> Outcome<Vec<Part>> {
    let stored = upload.parts()?;
    check_part_order(named)?;
    let find = |wanted: &CompletedPart| {
        let found = stored.iter().find(|part| part.number == wanted.number && wanted.fits(part));
        found.cloned().ok_or_else(|| {
            let error = S3Error::new(Code::InvalidPart)
                .with("PartNumber", wanted.number.to_string())
                .with("UploadId", upload.id.clone());
            Failure::Refused(error)
        })
    };
    let parts = named.iter().map(find).collect::<Outcome<Vec<Part>>>()?;
    check_part_sizes(parts.iter().map(|part| (part.number, part.bytes)))?;
    Ok(parts)
}

impl CompletedPart {
    fn fits(&self, part: &Part) -> bool {
        let checksum_fits = self.checksum.is_none() || self.checksum == part.checksum;
        self.etag.trim_matches('"') == part.etag && checksum_fits
    }
}

fn join(bucket: &Bucket, upload: &Upload, parts: &[Part]) -> Outcome<Received> {
    let whole: Vec<Algorithm> = upload
        .parameters
        .algorithm()
        .into_iter()
        .filter(|_| upload.parameters.is_full_object())
        .collect();
    let mut writer = Writer::begin(bucket, &whole)?;
    for part in parts {
        let Some(file) = if_present(File::open(upload.folder.join(&part.file)))? else {
            // The upload has ended meanwhile, or the part was replaced.
            upload.check_is_open()?;
            return Err(refused(Code::InvalidPart));
        };
        let mut at = 0;
        while at < part.bytes {
            let piece = ByteRange::new(at, part.bytes.min(at + BODY_PART_BYTES_MAX as u64));
            writer.write(&read_exactly(&file, piece)?)?;
            at = piece.end;
        }
    }
    writer.finish()
}

fn sidecar_of(upload: &Upload, parts: &[Part], received: &Received) -> Outcome<Sidecar> {
    let mut tags = Vec::with_capacity(16 * parts.len());
    for part in parts {
        tags.extend(hex::decode(&part.etag).map_err(std::io::Error::other)?);
    }
    let checksums = match upload.parameters.algorithm() {
        Some(algorithm) if !upload.parameters.is_full_object() => composite(algorithm, parts),
        _ => received.checksums.clone(),
    };
    Ok(Sidecar {
        etag: format!("{}-{}", checksum(Algorithm::Md5, &tags).hex(), parts.len()),
        checksum_type: upload.parameters.checksum_type.clone().filter(|_| !checksums.is_empty()),
        checksums,
        ..upload.parameters.sidecar.clone()
    })
}

fn composite(algorithm: Algorithm, parts: &[Part]) -> BTreeMap<String, String> {
    let mut all = Vec::with_capacity(algorithm.digest_bytes() * parts.len());
    for part in parts {
        let encoded = part.checksum.as_deref().unwrap_or_default();
        match Checksum::parse(algorithm, encoded.as_bytes()) {
            Some(sum) => all.extend_from_slice(sum.bytes()),
            None => return BTreeMap::new(),
        }
    }
    let value = format!("{}-{}", checksum(algorithm, &all).base64(), parts.len());
    BTreeMap::from([(algorithm.header_name().to_owned(), value)])
}

fn check_checksums(call: &Call, sidecar: &Sidecar) -> Outcome<()> {
    for (name, value) in &sidecar.checksums {
        match call.header(name)? {
            // A composite checksum may be given without the number of parts.
            Some(announced)
                if announced != value
                    && value.split_once('-').is_none_or(|(sum, _)| sum != announced) =>
            {
                return Err(refused(Code::BadDigest));
            }
            _ => {}
        }
    }
    Ok(())
}
