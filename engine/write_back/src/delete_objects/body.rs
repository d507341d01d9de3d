//! The buffered body of a DeleteObjects request. It is sent on either exactly as it came, which keeps
//! the client's checksum and signature valid, or with some entries removed and a new checksum.

use bytes::Bytes;
use http::HeaderValue;
use nilas_durable::document::Element;
use nilas_net::checksum::{Algorithm, checksum};
use nilas_net::delete_list::BODY_BYTES_MAX;
use nilas_origin::{BodyFraming, BodyPart, BodyStream, OriginError, OriginRequest, RequestBody};

/// A verified body.
#[derive(Default)]
pub(super) struct Body {
    pub bytes: Bytes,
    trailer: Option<Vec<(String, String)>>,
    /// `None` if the request had no body.
    framing: Option<BodyFraming>,
}

impl Body {
    /// Reads the body to its end. Returns `None` if it is too long.
    pub(crate) async fn read(body: &mut RequestBody) -> Result<Option<Body>, OriginError> {
        let RequestBody::Stream(stream) = body else { return Ok(Some(Body::default())) };
        if let Some(awaited) = &stream.awaited {
            awaited.notify_one();
        }
        let (mut bytes, mut trailer) = (Vec::new(), None);
        loop {
            match stream.next().await.ok_or(OriginError::BodyAborted)? {
                BodyPart::Data(data) if bytes.len() + data.len() > BODY_BYTES_MAX => {
                    return Ok(None);
                }
                BodyPart::Data(data) => bytes.extend_from_slice(&data),
                BodyPart::Trailer(fields) => trailer = Some(fields),
                BodyPart::End => break,
            }
        }
        Ok(Some(Body { bytes: bytes.into(), trailer, framing: Some(stream.framing.clone()) }))
    }

    /// The same body again, with its framing and trailer.
    pub(crate) fn replay(&self) -> RequestBody {
        let Some(framing) = self.framing.clone() else { return RequestBody::Empty };
        let (sender, stream) = BodyStream::channel(Some(self.bytes.len() as u64), framing);
        let trailer = self.trailer.clone().map(BodyPart::Trailer);
        let parts = [Some(BodyPart::Data(self.bytes.clone())), trailer, Some(BodyPart::End)];
        for part in parts.into_iter().flatten() {
            sender.try_send(part).expect("a new body has room for three parts");
        }
        RequestBody::Stream(stream)
    }

    /// Splits the document, which must have `count` `Object` elements.
    pub(crate) fn entries(&self, count: usize) -> Option<Entries<'_>> {
        let root = Element::root(&self.bytes)?;
        let children = root.children()?.into_iter();
        let (objects, others): (Vec<_>, _) = children.partition(|child| child.name() == "Object");
        (objects.len() == count).then_some(Entries { root, objects, others })
    }
}

/// The elements of a body. They are copied as written, so versions and conditions are kept.
pub(super) struct Entries<'a> {
    root: Element<'a>,
    objects: Vec<Element<'a>>,
    others: Vec<Element<'a>>,
}

impl Entries<'_> {
    /// Gives the request a body with only the objects for which `is_kept` yields true.
    pub(crate) fn send_only(
        &self,
        is_kept: impl Iterator<Item = bool>,
        request: &mut OriginRequest,
    ) {
        let kept =
            self.objects.iter().zip(is_kept).filter_map(|(it, is_kept)| is_kept.then_some(it));
        let content: String = kept.chain(&self.others).map(|element| element.raw).collect();
        let body = self.root.with_content(content.as_bytes());
        let names = request.headers.keys().filter(|name| name.as_str().contains("-checksum-"));
        for name in names.cloned().collect::<Vec<_>>() {
            request.headers.remove(name);
        }
        let md5 = HeaderValue::try_from(checksum(Algorithm::Md5, &body).base64());
        request.headers.insert("content-md5", md5.expect("base64 is a valid header value"));
        request.body = RequestBody::whole(body.into());
    }
}
