//! An accepted data connection: starts a task for each request, and sends keep-alives while requests are in progress.
//! Opaque frames go to the staged uploads or to the service above the cache.

use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::Bytes;
use nilas_base::HashSet;
use nilas_net::peer::{Frame, Message, Request, Response};
use nilas_shards::store::Leases;
use tokio::sync::Notify;

use super::respond::respond;
use crate::cluster::client::{IDLE_TIME_MAX, TIMEOUT_STEPS};
use crate::cluster::link::Link;
use crate::cluster::refusal::LinkError;
use crate::cluster::send_queue::SendQueue;
use crate::shard::Shard;
use crate::upload::member;

/// Requests of peers that one shard serves at a time. Further requests get a "busy" response.
const REQUESTS_MAX: usize = 1024;
const KEEP_ALIVE_INTERVAL_MIN: Duration = Duration::from_millis(1);

/// The requests of one connection that have neither ended nor been cancelled.
struct Streams {
    queue: Rc<SendQueue>,
    open: RefCell<HashSet<u32>>,
    started: Notify,
}

/// Where the response to one request goes.
pub(super) struct Responder {
    streams: Rc<Streams>,
    stream: u32,
}

impl Responder {
    /// Starts the keep-alives for the request.
    fn open(&self) {
        self.streams.open.borrow_mut().insert(self.stream);
        self.streams.started.notify_one();
    }

    fn close(self) {
        self.streams.open.borrow_mut().remove(&self.stream);
    }

    /// Sends a response; false if it is too long for a frame.
    pub(super) fn send(&self, response: Response) -> bool {
        self.streams.queue.send(self.stream, &Message::Response(response))
    }

    /// Sends object bytes; false if the requester no longer wants them.
    pub(super) async fn send_data(&self, leases: Leases) -> bool {
        let is_open = self.streams.open.borrow().contains(&self.stream);
        is_open && self.streams.queue.send_data(self.stream, leases).await
    }
}

/// Serves requests until the connection ends. `timeout` is how long the requester tolerates silence.
pub(super) async fn serve(shard: &Rc<Shard>, link: &Link, timeout: Duration) -> LinkError {
    let queue = Rc::clone(&link.queue);
    let streams = Rc::new(Streams { queue, open: RefCell::default(), started: Notify::new() });
    tokio::select! {
        biased;
        Err(error) = receive(shard, link, &streams) => error,
        error = link.write() => error,
        () = keep_alive(shard, &streams, timeout) => LinkError::Lost,
    }
}

async fn receive(shard: &Rc<Shard>, link: &Link, streams: &Rc<Streams>) -> Result<(), LinkError> {
    loop {
        match link.receive().await? {
            Frame::Message(stream, Message::Request(request)) => {
                start(shard, Responder { streams: Rc::clone(streams), stream }, request);
            }
            Frame::Opaque(stream, request) if request.starts_with(member::PREFIX) => {
                start_upload_call(
                    shard,
                    Responder { streams: Rc::clone(streams), stream },
                    request,
                );
            }
            Frame::Opaque(stream, request) => {
                start_call(shard, Responder { streams: Rc::clone(streams), stream }, request);
            }
            Frame::Message(stream, Message::Cancel) => {
                streams.open.borrow_mut().remove(&stream);
            }
            _ => return Err(LinkError::unexpected()),
        }
    }
}

fn start(shard: &Rc<Shard>, responder: Responder, request: Request) {
    let serving = &shard.member().serving;
    if serving.get() == REQUESTS_MAX {
        responder.send(Response::Busy);
        return;
    }
    serving.set(serving.get() + 1);
    responder.open();
    let responding = Rc::clone(shard);
    shard.spawn_caller(async move {
        if let Err(failure) = respond(&responding, &request, &responder).await {
            responder.send(failure.into());
        }
        responder.close();
        responding.member().serving.update(|serving| serving - 1);
    });
}

/// The call waits only for this node's shards, so it needs no keep-alives.
fn start_upload_call(shard: &Rc<Shard>, responder: Responder, request: Bytes) {
    let serving = Rc::clone(shard);
    shard.spawn(async move {
        let response = member::respond(&serving, &request).await;
        if !response.is_some_and(|it| responder.streams.queue.send_opaque(responder.stream, it)) {
            responder.send(Response::Failed);
        }
    });
}

fn start_call(shard: &Shard, responder: Responder, request: Bytes) {
    let Some(service) = shard.member().service.get().and_then(Weak::upgrade) else {
        responder.send(Response::Miss);
        return;
    };
    responder.open();
    shard.spawn(async move {
        let response = service.respond(request).await;
        if !responder.streams.queue.send_opaque(responder.stream, response) {
            responder.send(Response::Failed);
        }
        responder.close();
    });
}

/// Completes when the connection has been idle for longer than a live requester keeps it.
async fn keep_alive(shard: &Shard, streams: &Streams, timeout: Duration) {
    let interval = KEEP_ALIVE_INTERVAL_MIN.max(timeout / TIMEOUT_STEPS);
    while shard.reactor.timeout(2 * IDLE_TIME_MAX, streams.started.notified()).await.is_ok() {
        shard.reactor.sleep(interval).await;
        while !streams.open.borrow().is_empty() {
            streams.queue.send(0, &Message::KeepAlive);
            shard.reactor.sleep(interval).await;
        }
    }
}
