//! An origin backed by a local directory, whose subdirectories are buckets and whose files are
//! objects. It implements the operations that engines and Iceberg clients use, with S3's responses.
//! Any other operation returns `NotImplemented`, and never succeeds silently.
//!
//! `route` dispatches each request, and only `commit` changes a key. File I/O runs on the runtime's
//! blocking pool, in bounded pieces.
//!
//! Symbolic links below the root are never followed, because checking a link's target would race
//! with changes to it.

mod bucket;
mod buckets;
mod call;
mod commit;
mod copy;
mod delete;
mod file_body;
mod form;
mod incoming;
mod key_path;
mod list;
mod multipart;
mod object;
mod put;
mod read;
mod reserve;
mod root;
mod sidecar;

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        let code = match error.kind() {
            io::ErrorKind::PermissionDenied => Code::AccessDenied,
            _ => Code::InternalError,
        };
        Failure::Refused(S3Error::because(
            code,
            format!("I/O error in the origin directory: {error}"),
        ))
    }
}

#[cfg(test)]
mod tests;
mod walk;

use std::io;
use std::path::Path;
use std::sync::Arc;

use http::Method;
use nilas_base::Clock;
use nilas_net::{Code, S3Error};
use sha2::{Digest, Sha256};

use self::call::Call;
use self::file_body::blocking;
use super::s3_api::body::{Expected, receive_small};
use super::s3_api::call::unknown;
use super::s3_api::copy::COPY_SOURCE;
use super::s3_api::failure::{Failure, Outcome, settle};
use super::{BoxFuture, Origin, OriginAnswer, OriginRequest, OriginResult, RequestBody};

/// The maximum size of a CreateBucket body, which is read and ignored.
const SMALL_BODY_BYTES_MAX: usize = 64 * 1024;

/// A directory as an origin.
#[derive(Debug)]
pub struct LocalDirectory {
    root: Arc<Path>,
    clock: Clock,
}

impl LocalDirectory {
    /// Opens `path`, which must be a writable directory. The error says what is wrong and how to
    /// fix it.
    pub fn open(path: &Path, clock: Clock) -> Result<LocalDirectory, String> {
        let root = root::check(path)?;
        root::remove_leftovers(&root, &clock);
        Ok(LocalDirectory { root: root.into(), clock })
    }

    /// Opens `path` for a caller that only reads, so the directory need not be writable.
    pub fn open_for_reading(path: &Path, clock: Clock) -> Result<LocalDirectory, String> {
        Ok(LocalDirectory { root: root::find(path)?.into(), clock })
    }

    async fn answer(&self, request: OriginRequest) -> OriginResult {
        let resource = request.path_raw.clone();
        let is_head = request.method == Method::HEAD;
        settle(self.route(request).await, &resource, is_head)
    }

    async fn route(&self, request: OriginRequest) -> Outcome<OriginAnswer> {
        let (request, body) = super::s3_api::call::Call::decode(request, &self.clock)?;
        let call = Call { root: Arc::clone(&self.root), request };
        match (call.bucket_name.is_empty(), call.key.is_empty()) {
            (true, _) => service(call).await,
            (false, true) => bucket_operation(call, body).await,
            (false, false) => object_operation(call, body).await,
        }
    }
}

async fn service(call: Call) -> Outcome<OriginAnswer> {
    match call.method {
        Method::GET => blocking(move || buckets::list_buckets(&call)).await,
        _ => Err(unknown(&call)),
    }
}

async fn bucket_operation(call: Call, body: RequestBody) -> Outcome<OriginAnswer> {
    if let Some(form) = form::form_of(&body) {
        return form::post_object(call, body, form).await;
    }
    let has_parameter = |name: &str| call.parameter(name).is_some();
    match call.method {
        Method::GET if has_parameter("location") => {
            blocking(move || buckets::bucket_location(&call)).await
        }
        Method::GET if has_parameter("uploads") => {
            blocking(move || multipart::list_uploads(&call)).await
        }
        Method::GET => blocking(move || list::list_objects(&call)).await,
        Method::HEAD => blocking(move || buckets::head_bucket(&call)).await,
        Method::DELETE => blocking(move || buckets::delete_bucket(&call)).await,
        Method::POST if has_parameter("delete") => delete::delete_objects(call, body).await,
        Method::PUT => {
            let expected = Expected::of(&call, &body)?;
            receive_small(body, expected, SMALL_BODY_BYTES_MAX).await?;
            blocking(move || buckets::create_bucket(&call)).await
        }
        _ => Err(unknown(&call)),
    }
}

async fn object_operation(call: Call, body: RequestBody) -> Outcome<OriginAnswer> {
    let has_parameter = |name: &str| call.parameter(name).is_some();
    match call.method {
        Method::GET if has_parameter("uploadId") => {
            blocking(move || multipart::list_parts(&call)).await
        }
        Method::GET | Method::HEAD => read::read(call).await,
        Method::PUT if has_parameter("uploadId") => multipart::upload_part(call, body).await,
        Method::PUT if call.headers.contains_key(COPY_SOURCE) => copy::copy_object(call).await,
        Method::PUT => put::put_object(call, body).await,
        Method::POST if has_parameter("uploads") => {
            blocking(move || multipart::create_upload(&call)).await
        }
        Method::POST if has_parameter("uploadId") => multipart::complete_upload(call, body).await,
        Method::DELETE if has_parameter("uploadId") => {
            blocking(move || multipart::abort_upload(&call)).await
        }
        Method::DELETE => blocking(move || delete::delete_object(&call)).await,
        _ => Err(unknown(&call)),
    }
}

impl Origin for LocalDirectory {
    fn handle(self: Arc<Self>, request: OriginRequest) -> BoxFuture<'static, OriginResult> {
        Box::pin(async move { self.answer(request).await })
    }

    fn id(&self) -> [u8; 16] {
        let mut digest = Sha256::new();
        digest.update(b"local-directory\n");
        digest.update(self.root.as_os_str().as_encoded_bytes());
        digest.finalize()[..16].try_into().expect("a SHA-256 has 32 bytes")
    }

    fn describe(&self) -> String {
        format!("the directory {}", self.root.display())
    }

    fn probe(
        self: Arc<Self>,
        bucket: Option<String>,
    ) -> BoxFuture<'static, Result<String, String>> {
        Box::pin(async move { root::probe(&self.root, bucket.as_deref()) })
    }
}
