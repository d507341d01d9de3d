//! Bucket operations: ListBuckets, CreateBucket, DeleteBucket, HeadBucket and GetBucketLocation.

use std::path::Path;
use std::time::UNIX_EPOCH;
use std::{fs, io};

use http::HeaderMap;
use nilas_base::UnixMillis;
use nilas_net::Code;

use super::bucket::{Bucket, is_readable_name, is_valid_new_name};
use super::call::Call;
use super::key_path::HIDDEN_FOLDER;
use super::object::{if_present, is_absent};
use super::walk::{Walk, Wanted};
use crate::OriginAnswer;
use crate::s3_api::bucket::{bucket_list_response, head_bucket_response, location_response};
use crate::s3_api::failure::{Failure, Outcome, refused};
use crate::s3_api::read::value_of;

/// Handles `GET /`.
pub(super) fn list_buckets(call: &Call) -> Outcome<OriginAnswer> {
    call.allow_parameters(&[])?;
    let mut buckets = Vec::new();
    for entry in fs::read_dir(&call.root)? {
        let entry = entry?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        if is_readable_name(&name)
            && let Some(folder) = if_present(entry.metadata())?.filter(fs::Metadata::is_dir)
        {
            let since = folder.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
            buckets.push((name, UnixMillis(since.as_millis() as u64)));
        }
    }
    buckets.sort();
    Ok(bucket_list_response(&buckets))
}

/// Handles `PUT /bucket`. The caller has read the body, a location constraint, which does not apply
/// to a directory.
pub(super) fn create_bucket(call: &Call) -> Outcome<OriginAnswer> {
    call.allow_parameters(&[])?;
    call.allow_headers(&[])?;
    if !is_valid_new_name(&call.bucket_name) {
        return Err(refused(Code::InvalidBucketName));
    }
    match fs::create_dir(call.root.join(&call.bucket_name)) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            Err(refused(Code::BucketAlreadyOwnedByYou))
        }
        Err(error) => Err(error.into()),
        Ok(()) => {
            let mut headers = HeaderMap::new();
            headers.insert("location", value_of(&format!("/{}", call.bucket_name))?);
            Ok(OriginAnswer::empty(200, headers))
        }
    }
}

/// Handles `DELETE /bucket`. Files that are not objects also prevent the deletion.
pub(super) fn delete_bucket(call: &Call) -> Outcome<OriginAnswer> {
    call.allow_parameters(&[])?;
    let bucket = call.bucket()?;
    let lock = bucket.lock()?;
    let everything = Wanted { prefix: "", after: "" };
    if Walk::new(&bucket, everything).next_key("")?.is_some() {
        return Err(refused(Code::BucketNotEmpty));
    }
    remove_empty_folders(bucket.folder())?;
    fs::remove_dir_all(bucket.hidden())?;
    drop(lock);
    fs::remove_dir(bucket.folder()).map_err(not_empty)?;
    Ok(OriginAnswer::empty(204, HeaderMap::new()))
}

fn remove_empty_folders(folder: &Path) -> Outcome<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_name() == HIDDEN_FOLDER {
            continue;
        }
        if !entry.file_type()?.is_dir() {
            return Err(refused(Code::BucketNotEmpty));
        }
        remove_empty_folders(&entry.path())?;
        fs::remove_dir(entry.path()).map_err(not_empty)?;
    }
    Ok(())
}

fn not_empty(error: io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::DirectoryNotEmpty => refused(Code::BucketNotEmpty),
        _ if is_absent(&error) => refused(Code::NoSuchBucket),
        _ => error.into(),
    }
}

/// Handles `HEAD /bucket`.
pub(super) fn head_bucket(call: &Call) -> Outcome<OriginAnswer> {
    call.allow_parameters(&[])?;
    let _: Bucket = call.bucket()?;
    Ok(head_bucket_response())
}

/// Handles `GET /bucket?location`.
pub(super) fn bucket_location(call: &Call) -> Outcome<OriginAnswer> {
    call.allow_parameters(&["location"])?;
    let _: Bucket = call.bucket()?;
    Ok(location_response())
}
