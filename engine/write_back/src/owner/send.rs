//! The owner's requests to the origin, and what their responses mean.
//! A failure counts as ambiguous unless it shows that the origin has not acted and never will.

use std::cell::Cell;

use http::Method;
use nilas_ec::partition::{Content, Headers, Name, Part};
use nilas_net::error::put_element;
use nilas_origin::{
    AmbiguityScan, OriginAnswer, OriginRequest, OriginResult, RequestBody, is_ambiguous,
};

use super::Partition;
use crate::content;
use crate::multipart::{RESULT_BYTES_MAX, ResultDocument, checksum_element};
use crate::request::{self, header, set_header};

const NO_CODE: &str = "no error code";

/// Why a request did not do what it should.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SendFailure {
    /// The key is not in the state on which it was conditional.
    Condition,
    /// The origin no longer has the upload.
    UploadLost,
    /// It no longer has one of its parts.
    PartLost,
    /// The origin cannot be reached.
    Down,
    /// It had no effect, and may work later.
    Declined,
    /// It had no effect, because it met another write. A multipart upload cannot be completed after that.
    Conflict,
    /// It may have taken effect, or may yet.
    Ambiguous,
    /// The same for a POST that the origin itself has ended with an error, so that it is not running there.
    Failed,
    /// It will fail again for this reason until somebody acts.
    Stuck(String),
}

impl SendFailure {
    /// For the status.
    pub(super) fn cause(&self) -> &'static str {
        match self {
            SendFailure::Condition => "the key keeps changing at the origin",
            SendFailure::UploadLost | SendFailure::PartLost => "the origin has lost its parts",
            SendFailure::Down => "the origin cannot be reached",
            SendFailure::Declined => "the origin throttles its upload, or a node does not respond",
            SendFailure::Conflict => "its upload conflicts with another write at the origin",
            SendFailure::Ambiguous | SendFailure::Failed => {
                "its upload gets a server error or no response"
            }
            SendFailure::Stuck(_) => "the origin has rejected an earlier write",
        }
    }
}

pub(super) type Sent<T> = Result<T, SendFailure>;

impl Partition {
    /// The key's ETag at the origin; `None` if it does not exist.
    pub(super) async fn head(&self, name: &Name) -> Sent<Option<String>> {
        let request = OriginRequest::for_object(Method::HEAD, &name.bucket, &name.key);
        match self.service.forward(request, true).await {
            Ok(answer) if answer.status == 404 => Ok(None),
            result => Ok(Some(etag_of(&succeeded(result).map_err(without_effect)?))),
        }
    }

    /// Sends a write to `name`. The origin's client reads the error code only of a 400 or 503.
    pub(super) async fn send(&self, name: &Name, request: OriginRequest) -> Sent<OriginAnswer> {
        let is_post = request.method == Method::POST;
        let result = self.service.forward(request, true).await;
        self.service.local.note_upload(&name.bucket, &name.key, &result);
        match result {
            // A proxy that has given up waiting does not use S3's error code.
            Ok(mut answer) if is_post && answer.status == 500 => {
                let body = self.service.local.collect(&mut answer, RESULT_BYTES_MAX).await;
                match ResultDocument::parse(&body.unwrap_or_default()).code.as_deref() {
                    Some("InternalError") => Err(SendFailure::Failed),
                    _ => Err(SendFailure::Ambiguous),
                }
            }
            Ok(mut answer) if matches!(answer.status, 403 | 404 | 409) => {
                let body = self.service.local.collect(&mut answer, RESULT_BYTES_MAX).await;
                let code = ResultDocument::parse(&body.map_err(|_| SendFailure::Declined)?).code;
                Err(refusal(answer.status, code.as_deref().unwrap_or(NO_CODE)))
            }
            result => succeeded(result),
        }
    }

    /// Sends a PUT or a part, and checks the ETag. With `confirms`, its last bytes wait until this owner is confirmed.
    pub(super) async fn send_part(
        &self,
        name: &Name,
        mut request: OriginRequest,
        part: &Part,
        confirms: bool,
    ) -> Sent<()> {
        content::set_digests(&mut request, part);
        let gate = self.service.gate(&request.bucket);
        let result = match &part.content {
            Content::Inline(payload) => {
                request.body = RequestBody::whole(payload.0.clone());
                self.send(name, request).await
            }
            Content::Staged(blob) => {
                let (sender, is_complete);
                ((sender, request.body), is_complete) =
                    (RequestBody::channel(blob.length), Cell::new(false));
                let log = Some(&*self.log).filter(|_| confirms);
                // A blob that was staged again is freed, and the next try reads its replacement.
                let is_needed = || self.blob(name, blob.id).is_some();
                let result = tokio::select! {
                    biased;
                    Err(error) = content::feed(&self.service, &part.content, sender, log, &is_complete) => Err(match error.is_permanent && is_needed() {
                        true => SendFailure::Stuck("too many of its fragments are lost".to_owned()),
                        false => SendFailure::Declined,
                    }),
                    () = self.interruption(&is_complete), if confirms => Err(SendFailure::Declined),
                    result = self.send(name, request) => result,
                };
                if is_complete.get() { result } else { result.map_err(without_effect) }
            }
        };
        check_etag(&etag_of(&result?), &content::etag(&part.md5))?;
        gate.note_upload();
        Ok(())
    }

    /// Creates an upload, and returns its ID.
    pub(super) async fn create_upload(&self, name: &Name, headers: &Headers) -> Sent<String> {
        let mut request = OriginRequest::for_object(Method::POST, &name.bucket, &name.key)
            .with_raw_query("uploads");
        request::set_headers(&mut request.headers, headers);
        self.send_for_document(name, request)
            .await
            .map_err(without_effect)?
            .upload_id
            .ok_or(SendFailure::Declined)
    }

    /// Completes an upload with its [`completion_document`], and checks the ETag.
    pub(super) async fn send_completion(
        &self,
        name: &Name,
        mut request: OriginRequest,
        document: Vec<u8>,
        etag: &str,
    ) -> Sent<()> {
        set_header(&mut request.headers, "content-type", "application/xml");
        request.body = RequestBody::whole(document.into());
        check_etag(
            &self.send_for_document(name, request).await?.etag.ok_or(SendFailure::Ambiguous)?,
            etag,
        )
    }

    /// The origin may report an error within a 200.
    async fn send_for_document(&self, name: &Name, request: OriginRequest) -> Sent<ResultDocument> {
        let mut answer = self.send(name, request).await?;
        let body = self
            .service
            .local
            .collect(&mut answer, RESULT_BYTES_MAX)
            .await
            .map_err(|_| SendFailure::Ambiguous)?;
        match ResultDocument::parse(&body) {
            _ if AmbiguityScan::default().pass(&body) => Err(SendFailure::Failed),
            ResultDocument { code: Some(code), .. } => Err(refusal(400, &code)),
            document => Ok(document),
        }
    }
}

pub(super) fn completion_document(parts: &[Part], lists_checksums: bool) -> Vec<u8> {
    let mut xml =
        br#"<CompleteMultipartUpload xmlns="http://s3.amazonaws.com/doc/2006-03-01/">"#.to_vec();
    for part in parts {
        xml.extend_from_slice(b"<Part>");
        put_element(&mut xml, "PartNumber", &part.number.to_string());
        put_element(&mut xml, "ETag", &content::etag(&part.md5));
        if let Some((name, value)) = part.checksum.as_ref().filter(|_| lists_checksums) {
            put_element(&mut xml, &checksum_element(name), value);
        }
        xml.extend_from_slice(b"</Part>");
    }
    xml.extend_from_slice(b"</CompleteMultipartUpload>");
    xml
}

fn succeeded(result: OriginResult) -> Sent<OriginAnswer> {
    match result {
        _ if is_ambiguous(&result) => Err(SendFailure::Ambiguous),
        Ok(answer) if (200..300).contains(&answer.status) => Ok(answer),
        Ok(answer) if answer.is_throttled() => Err(SendFailure::Declined),
        Ok(answer) => Err(refusal(answer.status, answer.error_code().unwrap_or(NO_CODE))),
        Err(error) if error.is_declined() => Err(SendFailure::Declined),
        Err(_) => Err(SendFailure::Down),
    }
}

fn refusal(status: u16, code: &str) -> SendFailure {
    match (status, code) {
        (412, _) | (_, "PreconditionFailed" | "NoSuchKey") => SendFailure::Condition,
        (_, "NoSuchUpload") => SendFailure::UploadLost,
        (_, "InvalidPart") => SendFailure::PartLost,
        (_, "ConditionalRequestConflict" | "OperationAborted") | (409, NO_CODE) => {
            SendFailure::Conflict
        }
        (408 | 429, _) | (_, "RequestTimeout") => SendFailure::Declined,
        _ => SendFailure::Stuck(format!("the origin responds with status {status} ({code})")),
    }
}

/// For a request that cannot have changed the key.
fn without_effect(failure: SendFailure) -> SendFailure {
    match failure {
        SendFailure::Ambiguous | SendFailure::Failed => SendFailure::Declined,
        failure => failure,
    }
}

/// In quotes, which some origins leave out.
fn etag_of(answer: &OriginAnswer) -> String {
    format!("\"{}\"", header(&answer.headers, "etag").unwrap_or_default().trim_matches('"'))
}

fn check_etag(returned: &str, expected: &str) -> Sent<()> {
    match returned.trim_matches('"').eq_ignore_ascii_case(expected.trim_matches('"')) {
        true => Ok(()),
        false => Err(SendFailure::Stuck(format!(
            "the origin stores it with the ETag {returned} instead of {expected}; check the bucket's encryption"
        ))),
    }
}
