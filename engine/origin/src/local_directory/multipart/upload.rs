//! Creates, opens and aborts a multipart upload on disk. `part` stores its parts, and `complete`
//! turns it into an object.

use std::path::PathBuf;
use std::{fs, io};

use http::HeaderMap;
use nilas_net::Code;
use nilas_net::checksum::Algorithm;
use serde::{Deserialize, Serialize};

use super::super::bucket::{Bucket, make_folders, unique_name};
use super::super::call::Call;
use super::super::object::if_present;
use super::super::sidecar::Sidecar;
use super::part::Part;
use crate::OriginAnswer;
use crate::s3_api::call::check_key;
use crate::s3_api::checksums::{FULL_OBJECT, algorithm_named, multipart_types};
use crate::s3_api::described::{WRITE_HEADERS, describe};
use crate::s3_api::failure::{Outcome, not_implemented, refused, refused_because};
use crate::s3_api::multipart::initiated;

/// The length of an upload ID, in hexadecimal digits.
const UPLOAD_ID_BYTES: usize = 32;

/// The parameters of CreateMultipartUpload, stored as `upload.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct UploadParameters {
    pub(super) key: String,
    pub(super) initiated_ms: u64,
    pub(super) sidecar: Sidecar,
    /// As in `x-amz-checksum-algorithm`.
    pub(super) algorithm: Option<String>,
    pub(super) checksum_type: Option<String>,
}

impl UploadParameters {
    /// The algorithm of all parts' checksums.
    pub(super) fn algorithm(&self) -> Option<Algorithm> {
        self.algorithm.as_deref().and_then(algorithm_named)
    }

    /// Whether the object's checksum is over its bytes, not over its parts' checksums.
    pub(super) fn is_full_object(&self) -> bool {
        self.checksum_type.as_deref() == Some(FULL_OBJECT)
    }
}

/// An upload in progress.
#[derive(Clone, Debug)]
pub(super) struct Upload {
    pub(super) id: String,
    pub(super) folder: PathBuf,
    pub(super) parameters: UploadParameters,
}

impl Upload {
    /// Opens the upload that the request names. It must exist and belong to the request's key.
    pub(super) fn open(bucket: &Bucket, call: &Call) -> Outcome<Upload> {
        let id = call.parameter("uploadId").unwrap_or_default();
        match Upload::find(bucket, id)? {
            Some(upload) if upload.parameters.key == call.key => Ok(upload),
            _ => Err(refused(Code::NoSuchUpload)),
        }
    }

    /// Opens the upload with this ID, if it exists.
    pub(super) fn find(bucket: &Bucket, id: &str) -> io::Result<Option<Upload>> {
        // Any other ID could be a path outside the uploads folder.
        if id.len() != UPLOAD_ID_BYTES || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Ok(None);
        }
        let folder = uploads_folder(bucket).join(id);
        let Some(parameters) = if_present(fs::read(folder.join("upload.json")))? else {
            return Ok(None);
        };
        let parameters = serde_json::from_slice(&parameters).map_err(io::Error::other)?;
        Ok(Some(Upload { id: id.to_owned(), folder, parameters }))
    }

    /// Fails if the upload has been completed or aborted. The result stays valid only under the
    /// bucket's lock.
    pub(super) fn check_is_open(&self) -> Outcome<()> {
        match self.folder.join("upload.json").try_exists()? {
            true => Ok(()),
            false => Err(refused(Code::NoSuchUpload)),
        }
    }

    /// The parts, sorted by number.
    pub(super) fn parts(&self) -> Outcome<Vec<Part>> {
        let parts = self.read_parts();
        // If the upload has ended meanwhile, the list may be incomplete or have failed for that
        // reason.
        self.check_is_open()?;
        Ok(parts?)
    }

    fn read_parts(&self) -> io::Result<Vec<Part>> {
        let mut parts = Vec::new();
        for entry in fs::read_dir(&self.folder)? {
            let path = entry?.path();
            let is_part = path.extension().is_some_and(|extension| extension == "part");
            if is_part {
                parts.push(
                    serde_json::from_slice::<Part>(&fs::read(path)?).map_err(io::Error::other)?,
                );
            }
        }
        parts.sort_by_key(|part| part.number);
        Ok(parts)
    }

    /// Removes the upload and its parts. The caller must hold the bucket's lock.
    pub(super) fn remove(&self) -> io::Result<()> {
        // Remove this file first: without it the upload does not exist, whatever else remains.
        fs::remove_file(self.folder.join("upload.json"))?;
        fs::remove_dir_all(&self.folder)
    }
}

pub(super) fn uploads_folder(bucket: &Bucket) -> PathBuf {
    bucket.hidden().join("uploads")
}

/// Handles `POST /bucket/key?uploads`.
pub(in super::super) fn create_upload(call: &Call) -> Outcome<OriginAnswer> {
    check_key(&call.key)?;
    call.allow_parameters(&["uploads"])?;
    call.allow_headers(&WRITE_HEADERS)?;
    let bucket = call.bucket()?;
    let algorithm = requested_algorithm(call)?;
    let parameters = UploadParameters {
        key: call.key.clone(),
        initiated_ms: call.clock.wall().0,
        sidecar: describe(call)?,
        checksum_type: checksum_type(call, algorithm)?,
        algorithm: algorithm.map(|algorithm| algorithm.name().to_owned()),
    };
    let id = unique_name();
    let folder = uploads_folder(&bucket).join(&id);
    make_folders(bucket.folder(), &folder)?;
    let text = serde_json::to_vec(&parameters).expect("strings and maps of them are always JSON");
    bucket.write_whole(&folder.join("upload.json"), &text)?;

    let mut response = initiated(call, &id);
    response.headers.extend(checksum_headers(&parameters));
    Ok(response)
}

fn checksum_headers(parameters: &UploadParameters) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let pairs = [
        ("x-amz-checksum-algorithm", &parameters.algorithm),
        ("x-amz-checksum-type", &parameters.checksum_type),
    ];
    for (name, value) in pairs {
        if let Some(value) = value {
            headers.insert(name, value.parse().expect("a known name is plain ASCII"));
        }
    }
    headers
}

fn requested_algorithm(call: &Call) -> Outcome<Option<Algorithm>> {
    let Some(name) = call.header("x-amz-checksum-algorithm")? else { return Ok(None) };
    algorithm_named(name).map(Some).ok_or_else(|| {
        let message = format!("unknown x-amz-checksum-algorithm {name:?}");
        refused_because(Code::InvalidRequest, message)
    })
}

fn checksum_type(call: &Call, algorithm: Option<Algorithm>) -> Outcome<Option<String>> {
    let Some(algorithm) = algorithm else { return Ok(None) };
    let types = multipart_types(algorithm);
    match call.header("x-amz-checksum-type")? {
        None => Ok(Some(types[0].to_owned())),
        Some(kind) if types.contains(&kind) => Ok(Some(kind.to_owned())),
        Some(kind) => {
            Err(not_implemented(&format!("{} checksums of type {kind}", algorithm.name())))
        }
    }
}

/// Handles `DELETE /bucket/key?uploadId`.
pub(in super::super) fn abort_upload(call: &Call) -> Outcome<OriginAnswer> {
    call.allow_parameters(&["uploadId"])?;
    let bucket = call.bucket()?;
    let upload = Upload::open(&bucket, call)?;
    let _lock = bucket.lock()?;
    upload.check_is_open()?;
    upload.remove()?;
    Ok(OriginAnswer::empty(204, HeaderMap::new()))
}
