//! The origin's timing and faults. Responses are lost, requests take effect long after their sender has given up or
//! died, and multipart uploads disappear. It keeps the one assumption of write-back: a request takes effect within the
//! hold or never, because the signing window, the clock skew and the longest delay add up to less.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use nilas_base::{Monotonic, Rng};
use nilas_ec::layout::Layout;
use nilas_origin::{
    AnswerBody, BodyPart, OriginAnswer, OriginError, OriginQueue, OriginRequest, Replier,
    RequestBody,
};

use super::bucket::{Request, Response, header};
use super::client::Client;
use super::history::{Arrival, CLIENT_MARK, write_ids};
use super::{ALIAS_PREFIX, Count, Event, FaultCount, LAYOUT_KEY, Model};
use crate::cluster::timeline::ProcessId;
use crate::scenario::happens;

/// What happens to one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Normal,
    /// It fails without effect.
    Dropped,
    /// It takes effect and then fails.
    ResponseLost,
    /// It fails, and takes effect later.
    Late,
    /// It takes effect and is answered late.
    SlowRequest,
    SlowResponse,
}

/// See the module.
pub(crate) struct Origin {
    pub model: Rc<Model>,
    pub rng: RefCell<Rng>,
}

impl Origin {
    /// Serves the requests of one node.
    pub(crate) async fn serve(self: Rc<Self>, sender: ProcessId, mut queue: OriginQueue) {
        let scene = &self.model.scene;
        while let Some((request, replier)) = queue.next().await {
            let cut_off = self.model.cut_off_from_origin.borrow().get(&sender.0).copied();
            if scene.origin_outages.get() > 0 || cut_off.is_some() {
                let (origin, cause) = ("simulated".to_owned(), "an outage".to_owned());
                let reactor = scene.reactor.clone();
                scene.reactor.spawn(async move {
                    reactor.sleep(cut_off.unwrap_or_default()).await;
                    replier.reply(Err(OriginError::Unreachable { origin, cause }));
                    drop(request);
                });
                continue;
            }
            let origin = Rc::clone(&self);
            scene.reactor.spawn(async move { origin.handle(sender, request, replier).await });
        }
    }

    async fn handle(&self, sender: ProcessId, request: OriginRequest, replier: Replier) {
        let (model, scene) = (&self.model, &self.model.scene);
        let (arrived, wall) = (scene.now(), scene.reactor.clock().wall());
        let age_ms = request.signed_at().map_or(0, |date| date.0.abs_diff(wall.0));
        let OriginRequest { method, key, query_raw: query, headers, body, .. } = request;
        let mut request = Request { method, key, query, headers, body: Bytes::new() };
        if Duration::from_millis(age_ms) > model.scenario.signing_window() {
            let response = Response::error(403, "RequestTimeTooSkewed");
            self.note(sender, &request, &response);
            return reply(replier, &request, response);
        }
        let deadline = arrived.after(model.scenario.effect_delay_max());
        match scene.reactor.timeout(deadline.since(arrived), receive(body)).await {
            Ok(Ok(body)) => request.body = body,
            Ok(Err(error)) => return replier.reply(Err(error)),
            Err(_) => return reply(replier, &request, Response::error(400, "RequestTimeout")),
        }
        if model.read_only_member.get() == Some(sender) && !is_read(&request) {
            return reply(replier, &request, Response::error(403, "AccessDenied"));
        }
        let (arrival, is_struck) = self.register(sender, &request, arrived);
        let is_upload = !arrival.is_relayed && request.key.as_deref() != Some(LAYOUT_KEY);
        // Only the owner knows the MD5 before it sends a body.
        if is_upload
            && request.method == Method::PUT
            && request.headers.contains_key("if-none-match")
            && !request.headers.contains_key("content-md5")
            && !arrival.writes.is_empty()
        {
            model.count_fault(FaultCount::EarlyPuts);
        }
        if model.throttles.get() > 0 && is_upload && !is_read(&request) {
            self.delay(false, deadline).await;
            return reply(replier, &request, Response::error(503, "SlowDown"));
        }
        let fate = self.draw_fate(&request, is_struck);
        if fate != Fate::Normal {
            scene.note(|| format!("  origin: {} by {sender:?}: {fate:?}", describe(&request)));
        }
        if matches!(fate, Fate::Dropped | Fate::Late) {
            self.fail(replier, &request);
            if fate == Fate::Late {
                model.count(Count::LateRequests, 1);
                self.delay(true, deadline).await;
                self.apply(sender, &request, arrival);
            }
            return;
        }
        self.delay(fate == Fate::SlowRequest, deadline).await;
        let response = self.apply(sender, &request, arrival);
        self.delay(fate == Fate::SlowResponse, deadline).await;
        match fate {
            Fate::ResponseLost => self.fail(replier, &request),
            _ => reply(replier, &request, response),
        }
    }

    fn below(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().below(bound)
    }

    /// A request whose sender a fault is about to strike is usually held up.
    fn draw_fate(&self, request: &Request, is_struck: bool) -> Fate {
        let one_in = self.model.scene.scenario.lost_one_in;
        let one_in = one_in.filter(|_| self.model.origin_may_fail());
        let one_in = one_in.map(|one_in| if is_read(request) { 4 * one_in } else { one_in });
        let one_in = if is_struck && self.below(4) > 0 { Some(1) } else { one_in };
        if !happens(&mut self.rng.borrow_mut(), one_in) {
            return Fate::Normal;
        }
        match self.below(8) {
            0 => Fate::Dropped,
            1 => Fate::ResponseLost,
            2 => Fate::SlowResponse,
            3 | 4 => Fate::SlowRequest,
            _ => Fate::Late,
        }
    }

    async fn delay(&self, is_long: bool, deadline: Monotonic) {
        let scene = &self.model.scene;
        let left_us = deadline.since(scene.now()).as_micros() as u64 + 1;
        let most_us = if is_long { left_us } else { scene.scenario.origin_delay_us_max };
        let end = scene.now().after(Duration::from_micros(self.below(most_us.min(left_us))));
        self.model.last_delay_end.update(|last| last.max(end));
        scene.reactor.sleep_until(end).await;
    }

    fn fail(&self, replier: Replier, request: &Request) {
        match self.below(2) {
            0 => replier.reply(Err(OriginError::broken("the response is lost"))),
            _ => reply(replier, request, Response::error(500, "InternalError")),
        }
    }

    /// Tells the history and the faults of a request that may change an object. Returns whether a fault waited for it.
    fn register(&self, sender: ProcessId, request: &Request, at: Monotonic) -> (Arrival, bool) {
        let model = &self.model;
        let is_relayed = request.headers.contains_key(CLIENT_MARK);
        let bucket = model.bucket.borrow();
        let upload = request.parameter("uploadId").map(|id| bucket.uploads.get(&id));
        let writes = match upload {
            _ if is_read(request) || request.parameter("uploads").is_some() => None,
            None => Some(write_ids(&request.headers)),
            Some(upload) => {
                upload.filter(|_| request.method == Method::POST).map(|it| write_ids(&it.headers))
            }
        };
        let event = match request.key.as_deref() {
            Some(LAYOUT_KEY) if has_claim(request) => Event::Claim,
            Some(LAYOUT_KEY) => Event::Activation,
            _ if is_relayed => Event::Relay,
            _ => Event::Upload,
        };
        let key = request.key.as_deref().and_then(|name| model.history.borrow().key_named(name));
        let is_struck = writes.is_some() && model.happen(event, sender, key);
        let arrival = Arrival { at, is_relayed, writes: writes.unwrap_or_default() };
        model.history.borrow_mut().note_arrival(&arrival, model.scene.now());
        (arrival, is_struck)
    }

    fn apply(&self, sender: ProcessId, request: &Request, arrival: Arrival) -> Response {
        let model = &self.model;
        let mut bucket = model.bucket.borrow_mut();
        let one_in = model.scenario.lost_upload_one_in.filter(|_| model.origin_may_fail());
        if let Some(id) = request.parameter("uploadId")
            && happens(&mut self.rng.borrow_mut(), one_in)
        {
            bucket.uploads.remove(&id);
        }
        let response = bucket.apply(request);
        self.note(sender, request, &response);
        for key in std::mem::take(&mut bucket.changed) {
            if key == LAYOUT_KEY
                && let Ok(layout) = Layout::decode(&request.body)
            {
                model.note_layout(layout);
            }
            if key == LAYOUT_KEY && !has_claim(request) && model.chases_left.get() > 0 {
                model.chases_left.update(|left| left - 1);
                let rng = Rng::from_seed(self.below(u64::MAX));
                model.scene.spawn(Client::new(model, rng).chase(sender));
            }
            let (object, now) = (bucket.objects.get(&key), model.scene.now());
            if key.starts_with(ALIAS_PREFIX) && object.is_some() {
                model.count_fault(FaultCount::Aliases);
            }
            if let Err(wrong) = model.history.borrow_mut().note_effect(&key, object, &arrival, now)
            {
                model.violation(&format!("at the origin, {key}: {wrong}"));
            }
        }
        response
    }

    fn note(&self, sender: ProcessId, request: &Request, response: &Response) {
        let is_layout = request.key.as_deref() == Some(LAYOUT_KEY);
        if is_layout && is_read(request) {
            return;
        }
        self.model.scene.note(|| {
            let (status, etag) = (response.status, header(&response.headers, "etag").unwrap_or(""));
            let layout = if is_layout && status == 200 { &request.body[..] } else { b"" };
            let layout: String = String::from_utf8_lossy(layout).split_whitespace().collect();
            format!("  origin: {} by {sender:?}: {status} {etag} {layout}", describe(request))
        });
    }
}

fn is_read(request: &Request) -> bool {
    matches!(request.method, Method::GET | Method::HEAD)
}

/// Whether a new layout has a takeover in progress.
fn has_claim(request: &Request) -> bool {
    Layout::decode(&request.body).is_ok_and(|it| it.logs.values().any(|log| log.claim.is_some()))
}

fn describe(request: &Request) -> String {
    let Request { method, key, query, headers, .. } = request;
    let mut text =
        format!("{method} {}?{query} {:?}", key.as_deref().unwrap_or(""), write_ids(headers));
    for name in ["range", "if-match", "if-none-match", CLIENT_MARK] {
        text.extend(header(headers, name).map(|value| format!(" {name}: {value}")));
    }
    text
}

async fn receive(body: RequestBody) -> Result<Bytes, OriginError> {
    let RequestBody::Stream(mut stream) = body else { return Ok(Bytes::new()) };
    let mut received = Vec::new();
    loop {
        match stream.next().await {
            Some(BodyPart::Data(bytes)) => received.extend_from_slice(&bytes),
            Some(BodyPart::Trailer(_)) => {}
            Some(BodyPart::End) => return Ok(received.into()),
            None => return Err(OriginError::BodyAborted),
        }
    }
}

fn reply(replier: Replier, request: &Request, response: Response) {
    let length = response.body.len() as u64;
    let Response { status, headers, body } = response.with("content-length", &length.to_string());
    let has_body = request.method != Method::HEAD && length > 0;
    let body = if has_body { AnswerBody::whole(body) } else { AnswerBody::empty() };
    replier.reply(Ok(OriginAnswer { status, headers, body, length: Some(length) }));
}
