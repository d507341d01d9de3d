//! The origin that all nodes of a run share. It looks at an object at one moment and responds at a later one, so
//! responses overtake writes. The response to a write may be lost, and the write may then still take effect late.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use nilas_base::{ByteRange, Rng};
use nilas_origin::{
    AnswerBody, AnswerSender, BodyPart, OriginAnswer, OriginError, OriginQueue, OriginRequest,
    Replier, RequestBody,
};

use super::history::{Confirmation, History, WRITE_HEADER};
use super::rights::{Access, Identity};
use super::timeline::ProcessId;
use super::{Backend, Scene};
use crate::history::{VersionId, WriteId};
use crate::judge::range::{Wanted, wanted};
use crate::key::{Key, KeyId};
use crate::scenario::happens;

/// How long after its lost response a write may take effect. It is less than any hold.
const LATE_US_MAX: u64 = 1_500_000;

/// The parts of a read that its response depends on.
#[derive(Clone, Copy)]
pub(super) struct Query<'a> {
    pub is_head: bool,
    pub range: Option<&'a str>,
    pub if_match: Option<&'a str>,
    pub if_none_match: Option<&'a str>,
}

impl Query<'_> {
    /// The origin's status and the bytes that it describes, if `write` is the key's last.
    pub(super) fn outcome(
        self,
        history: &History,
        write: WriteId,
        access: Access,
    ) -> (u16, ByteRange) {
        let nothing = ByteRange::new(0, 0);
        if access == Access::Denied {
            return (403, nothing);
        }
        let Some(version) = history.writes[write.0].version else { return (404, nothing) };
        let (etag, length) = (version.etag(), history.length(version));
        match wanted(self.range, length) {
            _ if self.if_match.is_some_and(|it| it != etag) => (412, nothing),
            _ if self.if_none_match == Some(&etag) => (304, nothing),
            _ if access == Access::WithoutKmsKey && !self.is_head && length > 0 => (403, nothing),
            Wanted::Nothing => (416, nothing),
            Wanted::Whole => (200, ByteRange::new(0, length)),
            Wanted::Slice(slice) => (206, slice),
        }
    }
}

/// How a listing shows an object.
pub(super) fn list_entry(key: &Key, version: VersionId) -> String {
    format!("<Contents><Key>{}</Key><ETag>{}</ETag></Contents>", key.name, version.etag())
}

/// See the module.
pub(crate) struct Origin {
    scene: Rc<Scene>,
    rng: RefCell<Rng>,
}

impl Backend for Origin {
    fn serve(self: Rc<Self>, process: ProcessId, queue: OriginQueue) {
        self.scene.reactor.spawn(Rc::clone(&self).serve_queue(process, queue));
    }
}

impl Origin {
    pub(crate) fn new(scene: &Rc<Scene>, rng: Rng) -> Origin {
        Origin { scene: Rc::clone(scene), rng: RefCell::new(rng) }
    }

    /// Serves the requests of one node.
    async fn serve_queue(self: Rc<Self>, node: ProcessId, mut queue: OriginQueue) {
        while let Some((request, replier)) = queue.next().await {
            let origin = Rc::clone(&self);
            let name = request.key.as_deref();
            let key =
                self.scene.history.borrow().keys.iter().position(|it| Some(&*it.name) == name);
            match (key.map(KeyId), &request.method) {
                _ if self.scene.origin_outages.get() > 0 => {
                    replier.reply(Err(OriginError::Unreachable {
                        origin: "simulated".to_owned(),
                        cause: "an outage".to_owned(),
                    }))
                }
                (Some(key), &Method::GET | &Method::HEAD) => self
                    .scene
                    .reactor
                    .spawn(async move { origin.read(node, key, &request, replier).await }),
                (None, &Method::GET) if name.is_none() => {
                    self.scene.reactor.spawn(async move { origin.list(&request, replier).await });
                }
                (Some(_), &Method::PUT | &Method::DELETE) => {
                    self.scene.spawn(async move { origin.write(request, replier).await });
                }
                _ => replier.reply(Ok(OriginAnswer::empty(501, HeaderMap::new()))),
            }
        }
    }

    fn below(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().below(bound)
    }

    async fn delay(&self) {
        let delay_us = self.below(self.scene.scenario.origin_delay_us_max);
        self.scene.reactor.sleep(Duration::from_micros(delay_us)).await;
    }

    async fn read(&self, node: ProcessId, key: KeyId, request: &OriginRequest, replier: Replier) {
        self.delay().await;
        let (mut answer, bytes) = self.evaluate(node, key, request);
        self.scene.note(|| {
            let asked = ["range", "if-match", "if-none-match"].map(|name| header(request, name));
            let (status, write) = (answer.status, answer.headers.get(WRITE_HEADER));
            let (method, path) = (&request.method, &request.path_raw);
            let identity = Identity::of(&request.signer);
            format!("  origin: {method} {path} {asked:?} by {node:?} as {identity:?}: {status} {write:?}")
        });
        self.delay().await;
        if bytes.is_empty() || request.method == Method::HEAD {
            return replier.reply(Ok(answer));
        }
        let (sender, body) = AnswerBody::channel();
        answer.body = body;
        replier.reply(Ok(answer));
        self.send_body(sender, bytes).await;
    }

    async fn send_body(&self, sender: AnswerSender, mut bytes: Bytes) {
        let first = bytes.split_to(self.below(bytes.len() as u64) as usize);
        if !first.is_empty() && sender.send(first).await.is_err() {
            return;
        }
        if self.below(2) == 0 {
            self.delay().await;
        }
        if sender.send(bytes).await.is_ok() {
            sender.end().await;
        }
    }

    async fn list(&self, request: &OriginRequest, replier: Replier) {
        self.delay().await;
        let prefix = nilas_net::query::find(&request.query_raw, "prefix");
        let prefix = prefix.and_then(|pair| pair.decoded().ok()).unwrap_or_default();
        let entries: String = {
            let history = self.scene.history.borrow();
            let keys = history.keys.iter().enumerate();
            keys.filter(|(_, key)| key.name.starts_with(&*prefix))
                .filter_map(|(id, key)| Some(list_entry(key, history.current(KeyId(id)).1?)))
                .collect()
        };
        let xml = format!("<ListBucketResult>{entries}</ListBucketResult>");
        let head = response(200, &[("content-length", xml.len().to_string())]);
        let (length, body) = (Some(xml.len() as u64), AnswerBody::whole(xml.into()));
        self.delay().await;
        replier.reply(Ok(OriginAnswer { length, body, ..head }));
    }

    /// The response to a read at this moment, and its body.
    fn evaluate(
        &self,
        node: ProcessId,
        key: KeyId,
        request: &OriginRequest,
    ) -> (OriginAnswer, Bytes) {
        let mut history = self.scene.history.borrow_mut();
        let ((write, version), identity) = (history.current(key), Identity::of(&request.signer));
        let access = history.rights.current(identity, key);
        let query = Query {
            is_head: request.method == Method::HEAD,
            range: header(request, "range"),
            if_match: header(request, "if-match"),
            if_none_match: header(request, "if-none-match"),
        };
        let (status, slice) = query.outcome(&history, write, access);
        let Some(version) = version.filter(|_| status != 403) else {
            return (response(status, &[("content-length", "0".to_owned())]), Bytes::new());
        };
        if status < 400 {
            let at = self.scene.now();
            history.confirmations.push(Confirmation { write, node, identity, access, at });
        }
        let (etag, length) = (version.etag(), history.length(version));
        let mut headers = vec![
            ("etag", etag),
            ("content-length", slice.len().to_string()),
            ("last-modified", "Wed, 01 Jan 2025 00:00:00 GMT".to_owned()),
            (WRITE_HEADER, write.0.to_string()),
        ];
        if history.rights.encrypted.contains(&key) {
            headers.push(("x-amz-server-side-encryption", "aws:kms".to_owned()));
        }
        headers.extend(match status {
            206 => {
                Some(("content-range", format!("bytes {}-{}/{length}", slice.start, slice.end - 1)))
            }
            416 => Some(("content-range", format!("bytes */{length}"))),
            _ => None,
        });
        let answer = OriginAnswer { length: Some(slice.len()), ..response(status, &headers) };
        (answer, history.bytes(version, slice))
    }

    async fn write(&self, request: OriginRequest, replier: Replier) {
        let id = header(&request, WRITE_HEADER).and_then(|id| id.parse().ok());
        let id = WriteId(id.expect("a relayed write keeps its metadata"));
        if let Err(error) = self.receive_body(id, request.body).await {
            return replier.reply(Err(error));
        }
        self.delay().await;
        if happens(&mut self.rng.borrow_mut(), self.scene.scenario.lost_one_in) {
            replier.reply(Err(OriginError::broken("the response is lost")));
            if self.below(4) > 0 {
                self.scene.reactor.sleep(Duration::from_micros(self.below(LATE_US_MAX))).await;
                self.commit(id);
            }
            return;
        }
        let answer = self.commit(id);
        self.delay().await;
        replier.reply(Ok(answer));
    }

    fn commit(&self, id: WriteId) -> OriginAnswer {
        self.scene.note(|| format!("  origin: write {} takes effect", id.0));
        let mut history = self.scene.history.borrow_mut();
        history.commit(id, self.scene.now());
        match history.writes[id.0].version {
            Some(version) => response(200, &[("etag", version.etag())]),
            None => response(204, &[]),
        }
    }

    async fn receive_body(&self, id: WriteId, body: RequestBody) -> Result<(), OriginError> {
        let mut received = Vec::new();
        if let RequestBody::Stream(mut stream) = body {
            loop {
                match stream.next().await.ok_or(OriginError::BodyAborted)? {
                    BodyPart::Data(bytes) => received.extend_from_slice(&bytes),
                    BodyPart::Trailer(_) => {}
                    BodyPart::End => break,
                }
            }
        }
        let mut history = self.scene.history.borrow_mut();
        let whole = |version| history.bytes(version, ByteRange::new(0, history.length(version)));
        if history.writes[id.0].version.map(whole).unwrap_or_default() != received {
            history.violation(&format!("write {} arrives with other bytes", id.0));
        }
        Ok(())
    }
}

fn response(status: u16, headers: &[(&'static str, String)]) -> OriginAnswer {
    let headers = headers.iter().map(|(name, value)| {
        (HeaderName::from_static(name), HeaderValue::from_str(value).expect("plain text"))
    });
    OriginAnswer::empty(status, headers.collect())
}

fn header<'a>(request: &'a OriginRequest, name: &str) -> Option<&'a str> {
    request.headers.get(name)?.to_str().ok()
}
