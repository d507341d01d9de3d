//! A request to an origin. The path, the query and the headers stay as the client sent them, so
//! that a relay can forward features that it does not understand.

mod builders;

use std::borrow::Cow;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method};
use nilas_base::UnixMillis;
use nilas_net::form::FormRewrite;
use tokio::sync::{Notify, mpsc};

use super::meter::BodyMeter;
use super::signer::Signer;

/// The most parts of a request body that are queued between the client's connection and the origin.
pub(crate) const REQUEST_PARTS_MAX: usize = 4;

/// One request. It carries the client's credentials only if the signer is [`Signer::AsSent`].
#[derive(Debug)]
pub struct OriginRequest {
    pub method: Method,
    /// The bucket; empty for a request on the service itself (`ListBuckets`).
    pub bucket: String,
    /// The key, percent-decoded once; `None` for a request on the bucket.
    pub key: Option<String>,
    /// `/bucket/key` as it was percent-encoded by the client, in path style.
    pub path_raw: String,
    /// The query as sent, without the question mark. Presigning parameters are dropped by the relay.
    pub query_raw: String,
    /// The identity that the request is sent with.
    pub signer: Signer,
    /// End-to-end headers, without host, authorisation and hop-by-hop ones.
    pub headers: HeaderMap,
    pub body: RequestBody,
}

impl OriginRequest {
    /// Carries the date of [`OriginRequest::sign_at`] within the node. It is neither taken from clients nor sent.
    pub const SIGNED_AT_HEADER: &str = "nilas-signed-at";

    /// Makes a local directory sync an object's name before it returns the object. Other origins show only durable writes.
    pub const DURABLE_READ_HEADER: &str = "nilas-durable-read";

    /// Whether it is a GET or HEAD without a body, and so can be sent again.
    pub fn is_read(&self) -> bool {
        matches!(self.method, Method::GET | Method::HEAD) && matches!(self.body, RequestBody::Empty)
    }

    /// The key, or the prefix that a listing asks for, up to and including its last slash.
    pub fn folder(&self) -> Cow<'_, str> {
        let path = match &self.key {
            Some(key) => Cow::Borrowed(key.as_str()),
            None => nilas_net::query::find(&self.query_raw, "prefix")
                .and_then(|pair| pair.decoded().ok())
                .unwrap_or_default(),
        };
        let length = path.rfind('/').map_or(0, |slash| slash + 1);
        match path {
            Cow::Borrowed(path) => Cow::Borrowed(&path[..length]),
            Cow::Owned(path) => Cow::Owned(path[..length].to_owned()),
        }
    }

    /// Fixes the date of the signature, which limits how late the origin accepts the request.
    pub fn sign_at(&mut self, date: UnixMillis) {
        self.headers.insert(OriginRequest::SIGNED_AT_HEADER, HeaderValue::from(date.0));
    }

    /// The date of the signature; `None` if it is the time of sending.
    pub fn signed_at(&self) -> Option<UnixMillis> {
        let date = self.headers.get(OriginRequest::SIGNED_AT_HEADER)?;
        date.to_str().ok()?.parse().ok().map(UnixMillis)
    }
}

/// A request's body.
#[derive(Debug)]
pub enum RequestBody {
    /// No body, or one of zero bytes.
    Empty,
    /// A body that streams while the request is in flight.
    Stream(BodyStream),
}

impl RequestBody {
    /// An unsigned body of this length, and its sender.
    pub fn channel(length: u64) -> (BodySender, RequestBody) {
        let framing = BodyFraming::Plain { payload_sha256: PayloadHash::Unsigned };
        let (sender, stream) = BodyStream::channel(Some(length), framing);
        (sender, RequestBody::Stream(stream))
    }

    /// An unsigned body that is in memory.
    pub fn whole(bytes: Bytes) -> RequestBody {
        if bytes.is_empty() {
            return RequestBody::Empty;
        }
        let (sender, body) = RequestBody::channel(bytes.len() as u64);
        for part in [BodyPart::Data(bytes), BodyPart::End] {
            sender.try_send(part).expect("a new channel has room for two parts");
        }
        body
    }
}

/// A decoded request body that streams from a client.
#[derive(Debug)]
pub struct BodyStream {
    parts: mpsc::Receiver<BodyPart>,
    meter: Option<Box<dyn BodyMeter>>,
    /// The decoded length in bytes, if it is known in advance.
    pub length: Option<u64>,
    /// The client's framing, which is also used towards the origin.
    pub framing: BodyFraming,
    /// Set if the client sent `Expect: 100-continue`. Notified when the origin responds with 100
    /// Continue.
    pub awaited: Option<Arc<Notify>>,
}

/// How the client framed a body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BodyFraming {
    /// The bytes without any framing.
    Plain {
        /// The content hash that the signature covers.
        payload_sha256: PayloadHash,
    },
    /// In `aws-chunked` encoding.
    AwsChunked {
        /// Whether each chunk was signed.
        signed: bool,
        /// The names announced by `x-amz-trailer`, in lower case.
        trailer_names: Vec<String>,
    },
    /// As the file of a POST form, which is rebuilt around the body.
    Form(Box<OriginForm>),
}

/// The POST form that wraps a body. The signer signs the form's policy instead of the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OriginForm {
    pub form: FormRewrite,
    /// The length of the client's form from the start of its file, if it is known in advance. The
    /// rebuilt form matches that length, so its own length is known too.
    pub rest_bytes: Option<u64>,
}

/// The content hash that a signature covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PayloadHash {
    /// `UNSIGNED-PAYLOAD`.
    Unsigned,
    /// The SHA-256 of the body, which the node checks before it lets the body end.
    Sha256([u8; 32]),
}

/// One part of a body. If the sender is dropped before `End`, the client or a check has failed, and
/// the origin must discard the upload.
#[derive(Debug)]
pub enum BodyPart {
    /// The next bytes, decoded.
    Data(Bytes),
    /// The trailer, at most once, just before `End`.
    Trailer(Vec<(String, String)>),
    /// The body is complete and every check has passed.
    End,
}

/// The connection's side of a [`BodyStream`].
pub type BodySender = mpsc::Sender<BodyPart>;

impl BodyStream {
    /// A body of `length` decoded bytes, and its sender. A send fails if the origin has already
    /// responded or the request has failed. The request's result says which.
    pub fn channel(length: Option<u64>, framing: BodyFraming) -> (BodySender, BodyStream) {
        let (sender, parts) = mpsc::channel(REQUEST_PARTS_MAX);
        (sender, BodyStream { parts, meter: None, length, framing, awaited: None })
    }

    /// The form that wraps the body, if any.
    pub fn form(&self) -> Option<&OriginForm> {
        match &self.framing {
            BodyFraming::Form(form) => Some(form),
            _ => None,
        }
    }

    /// The next part. `None` before [`BodyPart::End`] means that the body was aborted.
    pub async fn next(&mut self) -> Option<BodyPart> {
        std::future::poll_fn(|context| self.poll_next(context)).await
    }

    pub(super) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<BodyPart>> {
        let part = ready!(self.parts.poll_recv(context));
        if let (Some(BodyPart::Data(bytes)), Some(meter)) = (&part, &mut self.meter) {
            meter.passed(bytes.len());
        }
        Poll::Ready(part)
    }

    /// Counts the bytes that are read from here on.
    pub(super) fn meter(&mut self, meter: Box<dyn BodyMeter>) {
        self.meter = Some(meter);
    }
}
