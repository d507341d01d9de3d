//! A node's real shards, all turned by the calling thread, with a stopped clock and an origin in memory.
//! Nothing else runs, so whatever this thread executes or allocates is the cost of the requests.

use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use nilas_base::{ByteRange, Clock, MIB, ShardId, UnixMillis};
use nilas_cache::metrics::{Metrics, Tier};
use nilas_cache::owner::disk::DeviceAreas;
use nilas_cache::telemetry::Telemetry;
use nilas_config::{ClientCredential, Inputs, Order, load};
use nilas_engine::node::assembly::{Plan, ShardParts};
use nilas_net::range::{Resolved, parse_range};
use nilas_origin::{
    AnswerBody, OriginAnswer, OriginPort, OriginQueue, PortLimits, SigningKey, VendedKeys,
    build_one,
};
use nilas_service::access::{Session, SessionIssuer};
use nilas_service::tls::Certificates;
use nilas_shards::disk::{AreaKind, DeviceId, Superblock};
use nilas_shards::{Exchange, Reactor, Ring, Wait};

use super::case::{Case, Proof};

pub(super) const NOW: UnixMillis = UnixMillis(1_769_900_000_000);
const OBJECT_BYTES: u64 = 8 * MIB;
/// Chosen so that the second of two shards is home to the data file.
const ORIGIN_ID: [u8; 16] = [7; 16];
const SETTINGS: &str =
    "--cache.metadata_bytes 32MiB --cache.immutable_globs ** --buckets.allow la*";
const WARM_SETTINGS: &str = "--cache.data_bytes 64MiB";
/// Memory is soon full, and the shard's own client reads from an origin that its ring plays.
const MISSING_SETTINGS: &str = "--cache.data_bytes 8MiB --origin.kind s3 \
    --origin.endpoint http://127.0.0.1:1 --origin.access_key origin --origin.secret_key secret";
const SEGMENT_BYTES: u64 = 8 * MIB;

/// The shards of one node.
pub struct Rig {
    /// The case's request.
    pub request: Vec<u8>,
    /// Where the first shard listens, if its ring has real sockets.
    pub address: Option<SocketAddr>,
    reactors: Vec<Reactor>,
    metrics: Metrics,
    origin_requests: Rc<Cell<u64>>,
}

impl Rig {
    /// A node for `case` with a shard on each of `rings`.
    pub fn new(case: &Case, rings: Vec<Box<dyn Ring>>) -> io::Result<Rig> {
        let (port, queue) = OriginPort::pair(PortLimits::default());
        let plan = plan(case, port)?;
        let key = if case.proof == Proof::Session { session_key(&plan)? } else { key() };
        let (metrics, counters) = Metrics::new(rings.len());
        let seats = Exchange::mesh(rings.len());
        let (mut reactors, mut address) = (Vec::new(), None);
        for ((seat, counters), ring) in seats.into_iter().zip(counters).zip(rings) {
            let (id, reactor) =
                (ShardId(reactors.len() as u16), Reactor::new(ring, plan.clock().clone()));
            let listener = reactor.listen(SocketAddr::from(([127, 0, 0, 1], 0)))?;
            address = address.or(listener.local_address().ok());
            reactors.push(reactor.clone());
            let disk = (case.tier == Some(Tier::Disk)).then(blank_disk).transpose()?;
            let devices = Vec::from_iter(disk);
            plan.assemble(ShardParts { id, seat, counters, devices, reactor }, listener)?;
        }
        let origin_requests = Rc::default();
        reactors[0].spawn(serve_origin(queue, Rc::clone(&origin_requests)));
        let rig = Rig {
            request: case.request(0, &key, NOW),
            address,
            reactors,
            metrics,
            origin_requests,
        };
        rig.settle();
        Ok(rig)
    }

    /// Turns the shards until none has anything to do.
    pub fn settle(&self) {
        while self.reactors.iter().filter(|it| !it.turn(Wait::No).is_idle()).count() > 0 {}
    }

    /// Moves the clock on, and lets the shards do what has become due.
    pub(super) fn wait(&self, duration: Duration) {
        let clock = self.reactors[0].clock();
        clock.advance_to(clock.now().after(duration));
        self.settle();
    }

    /// Body bytes sent from `tier` so far.
    pub(super) fn sent_bytes(&self, tier: Tier) -> u64 {
        self.metrics.sent_bytes(&[tier])
    }

    /// Requests that reached the origin so far.
    pub(crate) fn origin_requests(&self) -> u64 {
        self.origin_requests.get()
    }

    /// Calls from the first shard so far.
    pub(crate) fn hops(&self) -> u64 {
        self.metrics.shards()[0].exchange_calls.get()
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        self.reactors.iter().for_each(Reactor::close);
    }
}

pub(super) fn key() -> SigningKey {
    let (access_key, secret_key) = ("AKIAIOSFODNN7EXAMPLE".into(), "0123456789".repeat(4));
    SigningKey { access_key, secret_key, session_token: None }
}

/// The areas of one shard in a sparse, nameless file.
fn blank_disk() -> io::Result<DeviceAreas> {
    let kinds = [AreaKind::Mappings, AreaKind::Metadata, AreaKind::Data];
    let areas = kinds.map(|kind| (kind, 0, 16 * SEGMENT_BYTES));
    let layout =
        Superblock::lay_out(DeviceId(ORIGIN_ID), SEGMENT_BYTES as u32, 2 * MIB as u32, &areas);
    let [mappings, metadata, data] = kinds.map(|it| layout.place(it, 0).expect("it was laid out"));
    let file = tempfile::tempfile()?;
    file.set_len(layout.device_bytes)?;
    Ok(DeviceAreas::single(file.into(), data, metadata, mappings))
}

fn plan(case: &Case, mut port: OriginPort) -> io::Result<Plan> {
    let more = if case.tier.is_some() { MISSING_SETTINGS } else { WARM_SETTINGS };
    let flags = format!("{SETTINGS} {more} --shards {} {}", case.shards, case.flags);
    let tls_flags = if case.is_tls { crate::tls::node_flags() } else { Vec::new() };
    let arguments = flags.split_whitespace().map(str::to_owned).chain(tls_flags).collect();
    let order = load(&Inputs { arguments, variables: Vec::new(), cores: 2 })
        .map_err(|errors| io::Error::other(errors.to_string()))?;
    let Order::Run { mut config, .. } = order else { unreachable!("the flags say to run") };
    config.credentials = vec![ClientCredential::new(&key().access_key, &key().secret_key)];
    let telemetry = Telemetry::new(&config.telemetry, case.shards.into(), 0);
    let clock = Clock::simulated(NOW);
    if case.tier.is_some() {
        let origin = build_one(&config.origin.settings, &clock, &VendedKeys::default());
        port = port.with_shard_reads(origin.map_err(io::Error::other)?);
    }
    let plan = Plan::new(&config, ORIGIN_ID, clock, port).with_telemetry(&telemetry);
    let plan = if case.is_replicated { plan } else { plan.with_hot_reads_min(u32::MAX) };
    let Some(tls) = &config.server.tls else { return Ok(plan) };
    Ok(plan.with_tls(&Certificates::load("tls", tls, Clock::system()).map_err(io::Error::other)?))
}

fn session_key(plan: &Plan) -> io::Result<SigningKey> {
    let issuer = SessionIssuer::new(None)?;
    plan.access().trust(issuer.clone());
    Ok(issuer.issue(&Session {
        vended: (key().access_key, key().secret_key, None),
        prefix: Some(("lake".into(), "db/orders/".into())),
        expires_at_ms: u64::MAX,
        ..Session::default()
    }))
}

/// Every name is the same object.
async fn serve_origin(mut queue: OriginQueue, requests: Rc<Cell<u64>>) {
    while let Some((request, replier)) = queue.next().await {
        requests.set(requests.get() + 1);
        let mut answer = OriginAnswer::empty(200, Default::default());
        let mut header = |name, value: &str| {
            answer.headers.insert(name, value.parse().expect("a header value"));
        };
        let mut bytes = ByteRange::new(0, OBJECT_BYTES);
        if let Some(range) = request.headers.get("range")
            && let Resolved::Slice(slice) = parse_range(range.as_bytes()).resolve(OBJECT_BYTES)
        {
            (answer.status, bytes) = (206, slice);
            header(
                "content-range",
                &format!("bytes {}-{}/{OBJECT_BYTES}", slice.start, slice.end - 1),
            );
            answer.body = AnswerBody::whole(Bytes::from(vec![0; slice.len() as usize]));
        }
        header("etag", "\"9b2cf535f27731c974343645a3985328\"");
        header("last-modified", "Sat, 31 Jan 2026 00:00:00 GMT");
        header("content-length", &bytes.len().to_string());
        answer.length = Some(bytes.len());
        replier.reply(Ok(answer));
    }
}
