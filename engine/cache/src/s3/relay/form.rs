//! POST form uploads, whose credentials are in the body, before the file. The node reads up to the file, and
//! authenticates the form.
//!
//! If the origin knows the access key and the key's scope is unrestricted, the form is relayed unchanged, and the
//! origin enforces its policy. Otherwise the node enforces the policy, and sends a form of its own, into which `file`
//! streams the client's file.

mod file;
mod prove;

pub(super) use file::FilePipe;

use std::rc::Rc;

use http::HeaderMap;
use nilas_base::UnixMillis;
use nilas_net::form::{
    FORM_HEAD_BYTES_MAX, FormError, FormFile, FormHead, FormParsed, FormProof, FormRewrite, Policy,
    boundary, parse_form,
};
use nilas_net::{Code, S3Error};
use nilas_origin::{BodyFraming, BodyStream, OriginForm, OriginRequest, RequestBody, Signer};
use nilas_service::access::Grant;

use crate::home::invalidate::Touched;
use crate::s3::client::Client;
use crate::s3::client::body::{BodyError, PIECE_BYTES_MAX};
use crate::s3::put::{Upload, UploadError};
use crate::s3::request::Request;
use crate::shard::Shard;
use prove::Proved;

/// A form's bytes are in memory twice: in the client's form, and in the file that is forwarded.
pub(super) const COPIES: u64 = 2;
/// The memory that a form holds until it is authenticated: the fields before the file, the piece in which they end, and
/// one that is being received.
pub(super) const UNPROVED_BYTES: u64 = FORM_HEAD_BYTES_MAX as u64 + 2 * PIECE_BYTES_MAX as u64;

/// The form that goes to the origin in place of the client's.
pub(super) struct Rewrite {
    /// Signs the new form.
    signer: Signer,
    around: OriginForm,
    file: FormFile,
}

/// Authenticates and authorises a form. Returns the keys that it may write, and the form that replaces it, if any.
pub(super) async fn admit<'a>(
    shard: &Rc<Shard>,
    client: &mut Client,
    request: &Request<'a>,
    upload: &mut Option<Upload>,
) -> Result<(Touched<'a>, Option<Rewrite>), UploadError> {
    let bucket = request.target.bucket.expect("a form is posted to a bucket");
    let content_type = request.head.headers_named("content-type").next().unwrap_or_default();
    let boundary = boundary(content_type).map_err(|error| refused(error.into()))?;
    let upload =
        upload.as_mut().ok_or_else(|| refused(S3Error::new(Code::MalformedPOSTRequest)))?;
    // An unauthenticated client must not hold memory for long.
    let patience = shard.s3.limits.get().header_timeout;
    let reading = read(shard, client, boundary, upload);
    let read = shard.reactor.timeout(patience, reading).await;
    let (form, read_bytes) = read.unwrap_or(Err(UploadError::Body(BodyError::Slow)))?;
    let proof = FormProof::of(&form);
    request.notes.access_key(proof.access_key().unwrap_or_default());
    let now = shard.reactor.clock().wall();
    let token = form.field("x-amz-security-token");
    let proved = match token.and_then(|token| shard.access.scoped_session(token, now)) {
        Some(grant) => prove::prove_scoped(grant.map_err(refused)?, proof, &form),
        None => prove::prove(&shard.access.current(), proof, &form),
    };
    let proved = proved.map_err(refused)?;
    let key = form.key();
    if let Some(grant) = proved.grant() {
        grant.admits_form(bucket, request.head, &form).map_err(refused)?;
        client.set_account(grant.enter(request.started).map_err(refused)?);
        client.pay(read_bytes);
    }
    if let Some(refusal) = key.as_deref().and_then(|key| shard.origin.refusal(bucket, key)) {
        return Err(refused(refusal));
    }
    match &proved {
        // The written key is unknown, because the origin may read the fields differently: it may pick another of two
        // duplicates, or read fields after the file.
        Proved::LeftToOrigin(_) => Ok((Touched::Bucket(bucket), None)),
        Proved::JudgedHere(grant) => {
            let length = upload.length();
            let rewrite =
                enforce_policy((&form, bucket, boundary), grant, length, now).map_err(refused)?;
            Ok((Touched::Keys(bucket, key.into_iter().collect()), Some(rewrite)))
        }
    }
}

/// Checks a form against its policy, and returns the form that replaces it.
fn enforce_policy(
    (form, bucket, boundary): (&FormHead, &str, &str),
    grant: &Grant,
    length: Option<u64>,
    now: UnixMillis,
) -> Result<Rewrite, S3Error> {
    let policy = form.field("policy").unwrap_or_default();
    let range = Policy::parse(policy).and_then(|policy| policy.admits(form, bucket, now))?;
    let around = FormRewrite::of(form, (bucket, boundary), range)?;
    let offset = form.file_offset().expect("a form without a file was refused");
    let file = FormFile::new(boundary, offset, range);
    let rest_bytes = length.map(|whole| whole.saturating_sub(offset as u64));
    if let Some(rest) = rest_bytes {
        file.check_rest(rest)?;
    }
    let around = OriginForm { form: around, rest_bytes };
    Ok(Rewrite { signer: grant.signer.clone(), around, file })
}

fn refused(error: S3Error) -> UploadError {
    UploadError::Check(error)
}

/// Reads the form up to its file. Also returns the number of bytes read, which all stay queued for sending.
async fn read(
    shard: &Rc<Shard>,
    client: &mut Client,
    boundary: &str,
    upload: &mut Upload,
) -> Result<(FormHead, u64), UploadError> {
    let mut form = None;
    let seen = upload
        .peek(shard, client, FORM_HEAD_BYTES_MAX, |bytes| match parse_form(bytes, boundary)? {
            FormParsed::Partial => Ok(false),
            FormParsed::Whole(whole) => {
                form = Some(whole);
                Ok(true)
            }
        })
        .await?;
    let form = form.ok_or_else(|| refused(S3Error::new(Code::MalformedPOSTRequest)))?;
    if form.file_offset().is_some_and(|offset| offset > FORM_HEAD_BYTES_MAX) {
        return Err(refused(FormError::TooLarge.into()));
    }
    Ok((form, seen.len() as u64))
}

impl Rewrite {
    /// Replaces the client's form in the origin request, and returns the pipe for its file.
    pub(super) fn take_place(self, asked: &mut OriginRequest) -> Option<FilePipe> {
        let Rewrite { signer, around, file } = self;
        let framing = BodyFraming::Form(Box::new(around));
        let (to, stream) = BodyStream::channel(None, framing);
        let clients = std::mem::replace(&mut asked.body, RequestBody::Stream(stream));
        let RequestBody::Stream(from) = clients else { return None };
        asked.signer = signer;
        remove_unsigned_headers(&mut asked.headers);
        Some(FilePipe::new(from, file, to))
    }
}

/// Removes the `x-amz-*` headers, because a form's signature covers only its fields.
fn remove_unsigned_headers(headers: &mut HeaderMap) {
    let names: Vec<_> =
        headers.keys().filter(|name| name.as_str().starts_with("x-amz-")).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}
