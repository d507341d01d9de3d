//! A healthy origin that throttles by prefix, and takes long for writes. It tells the judge what it sends and refuses.
//! It has no other faults, so every other failure that a client sees is the node's.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method};
use nilas_base::{ByteRange, Rng};
use nilas_origin::{
    AnswerBody, BodyPart, OriginAnswer, OriginError, OriginQueue, OriginRequest, OriginResult,
    Replier, RequestBody,
};
use nilas_shards::Reactor;

use super::Scene;
use super::judge::Object;
use super::scenario::PREFIXES;
use crate::content::{bytes_of, first_difference};
use crate::judge::range::{Wanted, wanted};
use crate::origin::{header, slow_down};

/// One response in so many takes four times as long, which is what hedged requests are for.
const SLOW_ONE_IN: u64 = 30;
/// The time that one block takes on a connection to the origin, whatever its size.
const BLOCK_TIME: Duration = Duration::from_millis(10);

/// Serves the node until it has ended.
pub(super) async fn serve(scene: Rc<Scene>, reactor: Reactor, mut queue: OriginQueue, seed: u64) {
    let mut rng = Rng::from_seed(seed);
    while let Some((request, replier)) = queue.next().await {
        let rng = Rng::from_seed(rng.next_u64());
        let handler = Handler { scene: Rc::clone(&scene), reactor: reactor.clone(), rng };
        reactor.spawn(handler.respond(request, replier));
    }
}

/// Handles one request.
struct Handler {
    scene: Rc<Scene>,
    reactor: Reactor,
    rng: Rng,
}

impl Handler {
    async fn respond(mut self, request: OriginRequest, replier: Replier) {
        let name = request.key.clone().unwrap_or_else(|| listed_prefix(&request));
        self.note(&request, &name, "arrives");
        let factor = if self.rng.chance(1, SLOW_ONE_IN) { 4 } else { 1 };
        let latency = self.scene.scenario.latency * factor;
        self.sleep_between(latency / 2, latency).await;
        if self.throttles(&name) {
            self.note(&request, &name, "is throttled");
            let mut response = slow_down();
            if request.method == Method::HEAD {
                response.body = AnswerBody::empty();
            }
            return replier.reply(Ok(response));
        }
        self.scene.judge.borrow_mut().coverage.origin_requests += 1;
        if request.key.is_none() {
            return replier.reply(Ok(listing(&name)));
        }
        let object = self.scene.judge.borrow().object(&name);
        let object = object.expect("the node asks only for keys that its clients name");
        match request.method {
            Method::PUT => replier.reply(self.write(&object, request).await),
            _ => self.read(&object, &request, replier).await,
        }
    }

    fn throttles(&mut self, name: &str) -> bool {
        let Some(elapsed) = self.scene.elapsed() else { return false };
        let mut throttles = self.scene.scenario.throttles.iter();
        let Some(throttle) = throttles.find(|it| name.starts_with(PREFIXES[it.prefix])) else {
            return false;
        };
        let refuses =
            throttle.period.contains(&elapsed) && self.rng.chance(throttle.refused_percent, 100);
        if refuses {
            let refuses_all = throttle.refused_percent == 100;
            let duration = if refuses_all { throttle.period.end - elapsed } else { Duration::ZERO };
            self.scene.judge.borrow_mut().refused(throttle.prefix, duration);
        }
        refuses
    }

    async fn read(&self, object: &Object, request: &OriginRequest, replier: Replier) {
        let mut headers = headers_of(object);
        if header(request, "if-none-match") == Some(&object.version.etag()) {
            return replier.reply(Ok(OriginAnswer::empty(304, headers)));
        }
        let (status, mut rest) = match wanted(header(request, "range"), object.length) {
            Wanted::Whole => (200, ByteRange::new(0, object.length)),
            Wanted::Slice(slice) => (206, slice),
            Wanted::Nothing => return replier.reply(Ok(OriginAnswer::empty(416, headers))),
        };
        headers.insert("content-length", rest.len().into());
        if status == 206 {
            let range = format!("bytes {}-{}/{}", rest.start, rest.end - 1, object.length);
            headers.insert("content-range", text(&range));
        }
        let response = |body| Ok(OriginAnswer { status, headers, body, length: Some(rest.len()) });
        if request.method == Method::HEAD {
            return replier.reply(response(AnswerBody::empty()));
        }
        let (sender, body) = AnswerBody::channel();
        replier.reply(response(body));
        let piece_bytes = self.scene.scenario.block_bytes() / 2;
        while !rest.is_empty() {
            self.reactor.sleep(BLOCK_TIME / 2).await;
            let piece = ByteRange::new(rest.start, rest.end.min(rest.start + piece_bytes));
            if sender.send(bytes_of(object.version, piece)).await.is_err() {
                return;
            }
            self.scene.judge.borrow_mut().fetched(object, piece.len());
            rest.start = piece.end;
        }
        sender.end().await;
    }

    /// An upload or a copy.
    async fn write(&mut self, object: &Object, request: OriginRequest) -> OriginResult {
        let is_copy = request.headers.contains_key("x-amz-copy-source");
        if !is_copy {
            self.receive(object, request.body).await?;
        }
        let longest = self.scene.scenario.write_time_max;
        self.sleep_between(longest / 4, longest).await;
        if !is_copy {
            return Ok(OriginAnswer::empty(200, headers_of(object)));
        }
        let etag = object.version.etag();
        Ok(document(format!("<CopyObjectResult><ETag>{etag}</ETag></CopyObjectResult>")))
    }

    async fn receive(&self, object: &Object, body: RequestBody) -> Result<(), OriginError> {
        let RequestBody::Stream(mut stream) = body else { panic!("no upload is empty") };
        let mut received = Vec::new();
        loop {
            match stream.next().await.ok_or(OriginError::BodyAborted)? {
                BodyPart::Data(bytes) => received.extend_from_slice(&bytes),
                BodyPart::Trailer(_) => {}
                BodyPart::End => break,
            }
        }
        if received.len() as u64 != object.length
            || first_difference(object.version, 0, &received).is_some()
        {
            let violation = format!("the upload of {} arrived with wrong bytes", object.key);
            self.scene.judge.borrow_mut().violation(violation);
        }
        Ok(())
    }

    async fn sleep_between(&mut self, shortest: Duration, longest: Duration) {
        let extra_us = self.rng.below((longest - shortest).as_micros() as u64);
        self.reactor.sleep(shortest + Duration::from_micros(extra_us)).await;
    }

    fn note(&self, request: &OriginRequest, name: &str, event: &str) {
        let range = header(request, "range").unwrap_or_default();
        let line = || format!("    origin: {} {name} {range} {event}", request.method);
        self.scene.judge.borrow_mut().note(line);
    }
}

fn listed_prefix(request: &OriginRequest) -> String {
    let prefix = nilas_net::query::find(&request.query_raw, "prefix");
    prefix.and_then(|pair| pair.decoded().ok()).unwrap_or_default().to_string()
}

/// Shows the node that a folder is a table's, so that it treats the data files as immutable. Other listings are empty.
fn listing(prefix: &str) -> OriginAnswer {
    let contents = match prefix.ends_with("/metadata/") {
        true => format!("<Contents><Key>{prefix}00001-a.metadata.json</Key></Contents>"),
        false => String::new(),
    };
    document(format!("<ListBucketResult>{contents}</ListBucketResult>"))
}

fn document(xml: String) -> OriginAnswer {
    let length = xml.len() as u64;
    let mut headers = HeaderMap::new();
    headers.insert("content-length", length.into());
    let body = AnswerBody::whole(Bytes::from(xml));
    OriginAnswer { status: 200, headers, body, length: Some(length) }
}

fn headers_of(object: &Object) -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert("etag", text(&object.version.etag()));
    headers.insert("last-modified", text("Wed, 01 Jan 2025 00:00:00 GMT"));
    headers
}

fn text(value: &str) -> HeaderValue {
    HeaderValue::from_str(value).expect("plain text")
}
