//! The bytes of an object or part: taken from a client into a record or a blob, and read from there again.
//! Both directions stream, so only a body that fits into a record is ever held whole.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;

use bytes::Bytes;
use futures_util::future::Either;
use futures_util::{Stream, StreamExt, stream};
use nilas_base::ByteRange;
use nilas_durable::{Lease, Log, Staged, Stager, Unreadable};
use nilas_ec::partition::{Call, Content, Name, Part, Reply};
use nilas_ec::wire::Payload;
use nilas_net::checksum::{Algorithm, Hasher};
use nilas_origin::{BodyPart, BodySender, OriginError, OriginRequest, RequestBody};

use crate::overlay::Failure;
use crate::service::Service;
use crate::{Error, request};

/// S3's limit on a PUT and on a part.
const BYTES_MAX: u64 = 5 << 30;

/// A body that has passed its checks.
pub(crate) struct Received {
    pub(crate) part: Part,
    /// Whether it may be committed. If not, it can only be relayed.
    pub(crate) is_durable: bool,
    lease: Option<Lease>,
}

/// Takes the body of a PUT, or of a part of an upload. `None`, with the body untouched, if it must be relayed.
pub(crate) async fn receive(
    service: &Service,
    name: &Name,
    upload: Option<(&str, u16)>,
    request: &mut OriginRequest,
) -> Result<Option<Received>, Failure> {
    let length = match &request.body {
        RequestBody::Empty => Some(0),
        RequestBody::Stream(stream) => stream.length,
    };
    let Some(length) =
        length.filter(|it| *it <= BYTES_MAX && request::has_verified_checksum(request))
    else {
        return Ok(None);
    };
    let (mut stager, mut lease) = (None, None);
    if length > service.shared.settings.inline_bytes_max {
        let begin = Call::Begin(name.clone(), upload.map(|(id, _)| id.to_owned()));
        let Reply::Staging(id) = service.call(name, &begin).await? else { return Ok(None) };
        let layout = &service.local.view().layout;
        lease = Some(Lease::new(&service.local, id));
        let Some(placed) =
            Stager::new(&service.local, id, length, layout.tolerate, layout.geometry)
        else {
            return Ok(None);
        };
        stager = Some(placed);
    }
    let (inline, md5, checksum) = consume(request, length, stager.as_mut()).await?;
    let (content, is_durable) = match stager {
        None => (Content::Inline(Payload(inline)), true),
        Some(stager) => match stager.finish().await {
            Staged::Durable(blob) => (Content::Staged(blob), true),
            Staged::Readable(blob) => (Content::Staged(blob), false),
            Staged::Lost => return Err(too_few_stores().into()),
        },
    };
    let part = Part { number: upload.map_or(0, |(_, number)| number), md5, checksum, content };
    Ok(Some(Received { part, is_durable, lease }))
}

/// The listener reports a client's broken body itself, so one that breaks off here is a restored one, and worth a retry.
pub(crate) fn blame_stores(failure: Failure) -> Failure {
    match failure {
        Failure::Origin(OriginError::BodyAborted) => too_few_stores().into(),
        other => other,
    }
}

fn too_few_stores() -> Error {
    Error::Unavailable(
        "too many stores failed or filled up during the upload; try again".to_owned(),
    )
}

/// Reads a body into a blob, or into memory without one. Returns that memory, the MD5 and the checksum header.
async fn consume(
    request: &mut OriginRequest,
    length: u64,
    mut stager: Option<&mut Stager>,
) -> Result<(Bytes, [u8; 16], Option<(String, String)>), Failure> {
    let mut headers =
        request.headers.iter().filter(|(name, _)| request::is_checksum(name.as_str()));
    let mut checksum =
        headers.find_map(|(name, value)| Some((name.to_string(), value.to_str().ok()?.to_owned())));
    let (mut inline, mut md5, mut remaining) = (Vec::new(), Hasher::new(Algorithm::Md5), length);
    while let RequestBody::Stream(stream) = &mut request.body {
        match stream.next().await.ok_or(OriginError::BodyAborted)? {
            BodyPart::Data(bytes) => {
                remaining =
                    remaining.checked_sub(bytes.len() as u64).ok_or(OriginError::BodyAborted)?;
                md5.update(&bytes);
                match &mut stager {
                    Some(stager) => {
                        stager.write(bytes).await.then_some(()).ok_or_else(too_few_stores)?
                    }
                    None => inline.extend_from_slice(&bytes),
                }
            }
            BodyPart::Trailer(fields) => {
                let mut fields =
                    fields.into_iter().map(|(name, value)| (name.to_ascii_lowercase(), value));
                let announced = |name: &String| {
                    matches!(&stream.framing,
                    nilas_origin::BodyFraming::AwsChunked { trailer_names, .. } if trailer_names.contains(name))
                };
                checksum = checksum.or_else(|| fields.find(|(name, _)| announced(name)));
            }
            BodyPart::End => break,
        }
    }
    if remaining > 0 {
        return Err(OriginError::BodyAborted.into());
    }
    let md5 = md5.finish().bytes().try_into().expect("an MD5 has 16 bytes");
    Ok((inline.into(), md5, checksum))
}

impl Received {
    /// Acts on the owner's reply to its commit. `None` if it is in the log, and else itself, to be relayed.
    pub(crate) fn settle(self, reply: &Reply) -> Result<Option<Received>, Failure> {
        match reply {
            Reply::Done => {
                self.lease.into_iter().for_each(Lease::committed);
                Ok(None)
            }
            // After a change of owner the write ID is void, but the fragments usually last long enough.
            Reply::Relay | Reply::Refused => Ok(Some(self)),
            _ => Err(Failure::Ambiguous),
        }
    }

    /// Makes it the request's body again.
    pub(crate) fn restore(self, service: &Rc<Service>, request: &mut OriginRequest) {
        request::set_headers(&mut request.headers, &self.part.checksum);
        request.body = match &self.part.content {
            Content::Inline(payload) => RequestBody::whole(payload.0.clone()),
            Content::Staged(blob) => {
                let ((sender, body), feeding) =
                    (RequestBody::channel(blob.length), Rc::clone(service));
                service.shard.spawn(async move {
                    // The origin discards a body that breaks off.
                    let _ =
                        feed(&feeding, &self.part.content, sender, None, &Cell::new(false)).await;
                    drop(self);
                });
                body
            }
        };
    }
}

/// The quoted ETag of a PUT or a part.
pub(crate) fn etag(md5: &[u8; 16]) -> String {
    format!("\"{}\"", hex::encode(md5))
}

/// The bytes of a range of some content, in pieces that are not empty.
pub(crate) fn read(
    service: &Service,
    content: &Content,
    range: ByteRange,
) -> impl Stream<Item = Result<Bytes, Unreadable>> + use<> {
    match content {
        Content::Inline(payload) => {
            let bytes = payload.0.slice(range.start as usize..range.end as usize);
            Either::Left(stream::iter((!bytes.is_empty()).then_some(Ok(bytes))))
        }
        Content::Staged(blob) => {
            Either::Right(service.local.fetch(blob, range).flat_map(|stripe| {
                stream::iter(match stripe {
                    Ok(pieces) => pieces.into_iter().map(Ok).collect(),
                    Err(error) => vec![Err(error)],
                })
            }))
        }
    }
}

/// Sends content as a request's body, unless the origin stops taking it. With a `log`, the last bytes wait until its
/// writer is confirmed. `is_complete` is set before they go.
pub(crate) async fn feed(
    service: &Service,
    content: &Content,
    sender: BodySender,
    log: Option<&Log>,
    is_complete: &Cell<bool>,
) -> Result<(), Unreadable> {
    let mut remaining = content.length();
    let mut pieces = pin!(read(service, content, ByteRange::new(0, remaining)));
    while let Some(piece) = pieces.next().await {
        let piece = piece?;
        remaining -= piece.len() as u64;
        if remaining == 0 {
            if let Some(log) = log {
                log.confirm().await.map_err(|_| Unreadable { is_permanent: false })?;
            }
            is_complete.set(true);
        }
        if sender.send(BodyPart::Data(piece)).await.is_err() {
            return Ok(());
        }
    }
    let _ = sender.send(BodyPart::End).await;
    Ok(())
}
