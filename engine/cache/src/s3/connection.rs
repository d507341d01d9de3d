//! Accepts and serves client connections. Each request is parsed in place, authenticated and routed to its handler. Its
//! response is sent before the next request is parsed.

use std::rc::Rc;

use nilas_net::head::{BodyLength, Method, Parsed, RequestHead, parse_head};
use nilas_net::operation::{Kind, classify};
use nilas_net::{Code, S3Error};
use nilas_shards::{Listener, Socket};

use crate::metrics::{Failure, Resource};
use crate::s3::access::{Admitted, admit_or_translate};
use crate::s3::audit::{self, Notes};
use crate::s3::balance::{Assignment, BalancerSeat};
use crate::s3::client::{self, Client, HandshakeError, NoHead, is_trusted};
use crate::s3::drain::DrainingListener;
use crate::s3::request::{Next, Request};
use crate::s3::{answer, exchange, get, relay};
use crate::shard::Shard;
use crate::telemetry::RequestId;

/// The pause after a failed accept (for example, out of descriptors), which avoids a busy loop.
const ACCEPT_RETRY: std::time::Duration = std::time::Duration::from_millis(10);

/// How many connections over the limit may be receiving an error at once. Further ones are closed without a response.
pub const TURNED_AWAY_MAX: usize = 256;

/// The small allocations of a request, such as its decoded path, and the records of a connection in the executor, the ring
/// and the allocator.
const SMALL_ALLOCATIONS_BYTES: usize = 1536;

/// The most memory that one connection takes outside the budgets, without TLS.
pub fn connection_bytes_max() -> u64 {
    fn task_bytes<F>(_: fn(Counted, Socket) -> F) -> usize {
        size_of::<F>()
    }
    (task_bytes(serve) + client::heap_bytes_max() + SMALL_ALLOCATIONS_BYTES) as u64
}

/// Accepts connections until the node drains, and serves each in a task of its own.
pub(crate) async fn accept(shard: Rc<Shard>, listener: Listener) {
    shard.counters.ceiling(Resource::Connections, shard.s3.limits.get().connections_max as u64);
    let turned_away = Rc::new(());
    let mut listener = DrainingListener::new(&shard, listener);
    while let Some(accepted) = listener.accept(&shard).await {
        match accepted {
            Ok(stranger) if !is_trusted(shard.settings.proxy.as_ref(), &stranger) => {
                shard.counters.failure(Failure::ProxyHeader);
            }
            Ok(socket) => {
                let Err(one_too_many) = assign(&shard, socket) else { continue };
                shard.counters.failure(Failure::Overloaded);
                if Rc::strong_count(&turned_away) <= TURNED_AWAY_MAX {
                    let turning = reject_over_limit(Rc::clone(&shard), one_too_many);
                    let place = Rc::clone(&turned_away);
                    shard.spawn(async move {
                        turning.await;
                        drop(place);
                    });
                }
            }
            Err(_) => {
                shard.counters.failure(Failure::Internal);
                shard.reactor.sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

/// Serves a connection on this shard or another one. Returns it if the limit of connections is reached.
fn assign(shard: &Rc<Shard>, socket: Socket) -> Result<(), Socket> {
    let count_max = shard.s3.limits.get().connections_max;
    let assignment = match &shard.s3.links.borrow().balancer {
        None if shard.s3.connections.get() < count_max => None,
        None => return Err(socket),
        Some(balancer) => {
            let Some(assignment) = balancer.assign(shard.id, count_max) else { return Err(socket) };
            if assignment.shard != shard.id {
                match shard.reactor.detach(socket) {
                    Ok(socket) => balancer.hand_over(socket, assignment),
                    Err(_) => shard.counters.failure(Failure::Internal),
                }
                return Ok(());
            }
            Some(assignment)
        }
    };
    // Counted here: a burst is accepted before the first of its tasks runs.
    shard.spawn_caller(serve(Counted::new(shard, assignment), socket));
    Ok(())
}

/// Makes a shard share its connections with the others. Call it before the shard's first turn.
pub fn join_balancer(shard: &Rc<Shard>, seat: BalancerSeat) {
    let BalancerSeat { balancer, mut inbox } = seat;
    shard.s3.links.borrow_mut().balancer = Some(balancer);
    let own = Rc::clone(shard);
    // This outlives the shard's listeners, because other shards may still be emptying theirs.
    shard.spawn(async move {
        while let Some((socket, assignment)) = inbox.recv().await {
            match own.reactor.attach(socket) {
                Ok(socket) => own.spawn_caller(serve(Counted::new(&own, Some(assignment)), socket)),
                Err(_) => own.counters.failure(Failure::Internal),
            }
        }
    });
}

/// Sends `SlowDown` without waiting for the request, and gives the client time to read it.
async fn reject_over_limit(shard: Rc<Shard>, socket: Socket) {
    let mut client = Client::new(Rc::clone(&shard), socket);
    if client.is_tls()
        && let Err(next) = establish(&shard, &mut client).await
    {
        return close(client, next).await;
    }
    let error = S3Error::because(Code::SlowDown, TURNED_AWAY);
    let next = answer::refuse_unread(&shard, &client, &error).await;
    close(client, next).await;
}

const TURNED_AWAY: &str = "Please reduce your request rate: this node has as many connections as \
    limits.connections_per_shard_max allows.";

async fn serve(counted: Counted, socket: Socket) {
    let shard = &counted.0;
    let mut client = Client::new(Rc::clone(shard), socket);
    if let Err(next) = establish(shard, &mut client).await {
        return close(client, next).await;
    }
    let mut decoded_path = Vec::new();
    let next = loop {
        match one_request(shard, &mut client, &mut decoded_path).await {
            Next::KeepAlive => {}
            next => break next,
        }
    };
    close(client, next).await;
}

/// Handles what may precede the first request: a PROXY header, then a TLS handshake.
async fn establish(shard: &Rc<Shard>, client: &mut Client) -> Result<(), Next> {
    if !client.receive_proxy_header().await {
        return Err(Next::Close);
    }
    match client.accept_tls().await {
        Ok(()) => Ok(()),
        Err(HandshakeError::Gone) => Err(Next::Close),
        Err(HandshakeError::Refused) => Err(Next::Linger),
        Err(HandshakeError::PlainHttp) => {
            let error = S3Error::because(Code::InvalidRequest, PLAIN_HTTP);
            Err(answer::refuse_unread(shard, client, &error).await)
        }
    }
}

const PLAIN_HTTP: &str = "This port requires TLS: change the endpoint from http:// to https://.";

async fn close(client: Client, next: Next) {
    match next {
        Next::Linger => client.linger().await,
        Next::Close | Next::KeepAlive => client.close_tls().await,
    }
}

/// Counts a connection for its shard until it is dropped.
struct Counted(Rc<Shard>, Option<Assignment>);

impl Counted {
    fn new(shard: &Rc<Shard>, assignment: Option<Assignment>) -> Counted {
        shard.counters.connection_opened();
        let counted = Counted(Rc::clone(shard), assignment);
        counted.set(shard.s3.connections.get() + 1);
        counted
    }

    fn set(&self, count: usize) {
        self.0.s3.connections.set(count);
        self.0.counters.in_use(Resource::Connections, count as u64);
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        drop(self.1.take());
        self.set(self.0.s3.connections.get() - 1);
        self.0.counters.connection_closed();
    }
}

const TOO_MANY_LONG_HEADS: &str = "Please reduce your request rate: too many requests have a very long \
    URL and headers. Shorten them, or raise limits.connections_per_shard_max.";

async fn one_request(shard: &Rc<Shard>, client: &mut Client, decoded_path: &mut Vec<u8>) -> Next {
    let mut bytes = client.take_ahead();
    let (next, consumed) = loop {
        // Between requests there is nothing to parse.
        match if bytes.is_empty() { Ok(Parsed::Partial) } else { parse_head(&bytes) } {
            Ok(Parsed::Whole(ref head, mut consumed)) => {
                if consumed < bytes.len() && head.body() != BodyLength::None {
                    client.put_back(&bytes, consumed);
                    consumed = bytes.len();
                }
                break (handle_request(shard, client, head, decoded_path).await, consumed);
            }
            Ok(Parsed::Partial) => {}
            Err(error) => {
                shard.counters.failure(Failure::Malformed);
                return answer::refuse_unread(shard, client, &error.into()).await;
            }
        }
        let (failure, error) = match client.receive_more(&mut bytes).await {
            Ok(()) => continue,
            Err(NoHead::Slow) => (Failure::ClientTimeout, S3Error::new(Code::RequestTimeout)),
            Err(NoHead::NoMemory) => {
                (Failure::Overloaded, S3Error::because(Code::SlowDown, TOO_MANY_LONG_HEADS))
            }
            Err(NoHead::Gone | NoHead::Idle) => return Next::Close,
        };
        shard.counters.failure(failure);
        return answer::refuse_unread(shard, client, &error).await;
    };
    client.recycle(bytes, consumed);
    next
}

/// Authenticates, authorises and routes a request whose head is complete.
async fn handle_request(
    shard: &Rc<Shard>,
    client: &mut Client,
    head: &RequestHead<'_>,
    decoded_path: &mut Vec<u8>,
) -> Next {
    let started = shard.reactor.clock().now();
    let id = RequestId(shard.next_request_id());
    let target = shard.settings.addressing.resolve(head.host(), head.path_raw(), decoded_path);
    let found = target.as_ref().ok().copied();
    let mut link_memory = Vec::new();
    let admitted = target.map_err(S3Error::from).and_then(|target| {
        admit_or_translate(shard, (head, &target), &mut link_memory).map(|it| (target, it))
    });
    let (target, Admitted { sender, translated }) = match admitted {
        Ok(admitted) => admitted,
        Err(error) => {
            shard.counters.failure(Failure::Refused);
            audit::note_refused(shard, client, (head, found.as_ref()), &error, id);
            let about = (head.path_raw(), head.method() == Method::Head, id);
            let next = answer::refuse(shard, client, &error, about, started).await;
            shard.s3.sampler.rejected(client, (head, found.as_ref()), &error, (id, started));
            return next;
        }
    };
    let head = translated.as_deref().unwrap_or(head);
    let classified = classify(head, target.bucket.is_some(), target.key.is_some());
    let notes = Notes::default();
    let request = Request { head, target, classified, sender, id, started, notes };
    if let Err(error) = authorise(&request, client) {
        shard.counters.failure(Failure::Refused);
        audit::note_refused(shard, client, (head, found.as_ref()), &error, id);
        let next = answer::fail(shard, client, &request, &error, Next::Linger).await;
        shard.s3.sampler.answered(client, &request);
        return next;
    }
    shard.counters.request_begun();
    let next = route(shard, client, &request).await;
    client.set_account(None);
    audit::note_answered(shard, client, &request);
    shard.s3.sampler.answered(client, &request);
    next
}

/// Checks the credential's permissions and rate limits.
fn authorise(request: &Request<'_>, client: &mut Client) -> Result<(), S3Error> {
    let grant = &request.sender.grant;
    grant.admits(request.head, &request.target, request.classified)?;
    client.set_account(grant.enter(request.started)?);
    Ok(())
}

async fn route(shard: &Rc<Shard>, client: &mut Client, request: &Request<'_>) -> Next {
    match (request.classified.kind, request.name()) {
        (Kind::ServedGet | Kind::ServedHead, Some(name)) => {
            get::serve(shard, client, request, name).await
        }
        _ if exchange::is_request(request.head, &request.target) => {
            Box::pin(exchange::serve(shard, client, request)).await
        }
        _ => relay::relay(shard, client, request).await,
    }
}
