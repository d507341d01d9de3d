//! Handles one request of a peer. The owner node serves it through the same open and fill paths as a client's, so
//! misses from all nodes share one origin request. Any other node serves only from its cache.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nilas_base::ByteRange;
use nilas_net::peer::{Body, Description, Fill, Open, Operation, Request, Response, Span};
use nilas_net::range::{RangeForm, Resolved, SingleRange};
use nilas_origin::{OriginAnswer, Signer};
use nilas_shards::store::{Leases, leased_bytes};

use super::serve::Responder;
use crate::call::{BlockWant, Call, EtagHash, Found, OpenAnswer, OpenWant, ReadAnswer, Requester};
use crate::cluster::client::{range_of, span_of};
use crate::home::open::{self, FIRST_BODY_BYTES_MAX, first_question};
use crate::home::residency;
use crate::metrics::PeerCount;
use crate::mutation::Mutation;
use crate::object::identity::NameRef;
use crate::object::mapping::{Mapping, version_tag};
use crate::owner::fill;
use crate::port::read::{self, ReadError, ReadRequest};
use crate::prefetch;
use crate::shard::Shard;
use crate::telemetry::sizing;

/// The longest error document that is passed on.
const ERROR_BYTES_MAX: usize = 16 << 10;
/// The ranges of an object that are reported as cached; they fit into one frame.
const RESIDENT_RANGES_MAX: usize = 8192;
/// How often a read looks for fill memory again. It cannot queue for it: this node's own fills may hold that memory
/// while they wait for the requester.
const MEMORY_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Why a request is not served, or not completely.
pub(super) enum Failure {
    Miss,
    Busy,
    Failed,
}

impl From<Failure> for Response {
    fn from(failure: Failure) -> Response {
        match failure {
            Failure::Miss => Response::Miss,
            Failure::Busy => Response::Busy,
            Failure::Failed => Response::Failed,
        }
    }
}

struct Serving<'a> {
    shard: &'a Rc<Shard>,
    responder: &'a Responder,
    name: NameRef<'a>,
    signer: Signer,
    is_own: bool,
}

pub(super) async fn respond(
    shard: &Rc<Shard>,
    request: &Request,
    responder: &Responder,
) -> Result<(), Failure> {
    let name = NameRef { bucket: &request.bucket, key: &request.key };
    let signer = Signer::from_peer(&request.identity).ok_or(Failure::Failed)?;
    if !shard.settings.allows_bucket(name.bucket) {
        return Err(Failure::Miss);
    }
    let serving = Serving { shard, responder, name, signer, is_own: request.is_own };
    if !request.is_own && matches!(request.operation, Operation::Open(_) | Operation::Fill(_)) {
        shard.counters.request_begun();
    }
    let is_owner = shard.member().remote_owner(name).is_none();
    match &request.operation {
        Operation::Open(open) if is_owner => serving.open(open).await,
        Operation::Fill(fill) if is_owner && !fill.is_cache_only => serving.fill(fill).await,
        Operation::Fill(fill) => serving.donate(fill).await,
        Operation::Load(span, uses) if is_owner => serving.load(*span, *uses).await,
        Operation::Open(_) | Operation::Load(..) => Err(Failure::Miss),
        Operation::Knows => {
            residency::peek(shard, name.to_name()).await.ok_or(Failure::Miss)?;
            serving.send(Response::Done)
        }
        Operation::Resident(span) => {
            let range = range_of(*span, u64::MAX).ok_or(Failure::Failed)?;
            let ranges = residency::resident(shard, name.to_name(), range).await;
            let spans = ranges.into_iter().take(RESIDENT_RANGES_MAX).map(span_of);
            serving.send(Response::Resident(spans.collect()))
        }
    }
}

impl Serving<'_> {
    fn send(&self, response: Response) -> Result<(), Failure> {
        self.responder.send(response).then_some(()).ok_or(Failure::Failed)
    }

    fn want(&self, requester: Requester) -> OpenWant {
        OpenWant { is_own: self.is_own, requester, ..OpenWant::HEAD }
    }

    async fn open(&self, request: &Open) -> Result<(), Failure> {
        let sent = request.range.map_or(RangeForm::Absent, RangeForm::from);
        let want = OpenWant {
            body: request.has_body,
            range: if request.is_whole { RangeForm::Absent } else { sent },
            checksums: request.checksums,
            tail_start: request.tail_start,
            ..self.want(if request.revalidate { Requester::DoubtingPeer } else { Requester::Peer })
        };
        let found = match open::open(self.shard, self.name, want, &self.signer).await {
            OpenAnswer::Found(found) => found,
            OpenAnswer::PassOn(answer) => return self.pass_on(answer).await,
            _ => return Err(Failure::Failed),
        };
        let Found { mapping, mut leases, lifetime, waited, .. } = found;
        let mut range = match sent.resolve(mapping.length) {
            Resolved::Whole if request.has_body => ByteRange::new(0, mapping.length),
            Resolved::Slice(slice) if request.has_body => slice,
            _ => ByteRange::new(0, 0),
        };
        range.end = range.end.min(range.start + FIRST_BODY_BYTES_MAX);
        if !request.is_whole && matches!(sent, RangeForm::Single(SingleRange::FromTo { .. })) {
            // The peer's client may not want all of a long range, so the peer requests the rest when it is needed.
            let (block_bytes, sector_bytes) =
                (self.shard.geometry.block_bytes, self.shard.settings.sector_bytes(mapping.class));
            range.end = range
                .end
                .min(first_question((range.start, range.end), block_bytes, sector_bytes).end);
        }
        if leased_bytes(&leases) > range.len() || (request.is_whole && range.start > 0) {
            leases.clear();
        }
        let (leases, mut body) = self.start(&mapping, range, leases, Requester::Peer).await?;
        body.is_from_origin |= waited;
        self.send(Response::Opened(describe(&mapping), lifetime, body))?;
        self.stream(&mapping, range, leases, Requester::Peer).await
    }

    /// Forwards the origin's 403 or 404. An internal read gets only the status of an error, which is not enough for a
    /// client.
    async fn pass_on(&self, answer: OriginAnswer) -> Result<(), Failure> {
        let OriginAnswer { status, headers, body, .. } = answer;
        if !matches!(status, 403 | 404) || self.is_own {
            return Err(Failure::Failed);
        }
        let limit = self.shard.member().shared.settings.request_timeout;
        let Ok(Ok(body)) = self.shard.reactor.timeout(limit, body.collect(ERROR_BYTES_MAX)).await
        else {
            return Err(Failure::Failed);
        };
        let headers = headers.iter().map(|(name, it)| (name.to_string(), it.as_bytes().to_vec()));
        self.send(Response::Refused { status, headers: headers.collect(), body })
    }

    /// Opening the object checks that the identity may read it. If the versions differ, this node's may be the older.
    async fn fill(&self, request: &Fill) -> Result<(), Failure> {
        for requester in [Requester::Peer, Requester::DoubtingPeer] {
            let pinned = Some(EtagHash::of(request.tag.as_bytes()));
            let want = OpenWant { pinned, ..self.want(requester) };
            let OpenAnswer::Found(found) =
                open::open(self.shard, self.name, want, &self.signer).await
            else {
                return Err(Failure::Failed);
            };
            if is_version(&found.mapping, request) {
                return self.send_bytes(&found.mapping, request.span, Requester::Peer).await;
            }
        }
        Err(Failure::Miss)
    }

    /// Serves cached bytes only. The requester has verified the version and the identity at the origin, so even an
    /// expired mapping is sufficient.
    async fn donate(&self, request: &Fill) -> Result<(), Failure> {
        let mapping = residency::peek(self.shard, self.name.to_name()).await;
        let mapping = mapping.filter(|it| is_version(it, request)).ok_or(Failure::Miss)?;
        self.send_bytes(&mapping, request.span, Requester::Donee).await
    }

    async fn load(&self, span: Span, uses: u8) -> Result<(), Failure> {
        let range = range_of(span, u64::MAX).filter(|it| !it.is_empty()).ok_or(Failure::Failed)?;
        let request = ReadRequest {
            bucket: self.name.bucket.to_owned(),
            key: self.name.key.to_owned(),
            range: RangeForm::Single(SingleRange::FromTo {
                first: range.start,
                last: range.end - 1,
            }),
            tail_start: None,
            gives_bytes: false,
        };
        match read::read(self.shard, &request, uses, Requester::Peer).await {
            Ok(read) => {
                let read::ReadResponse { read_bytes, object_bytes, waited, .. } = read;
                self.send(Response::Loaded { read_bytes, object_bytes, waited })
            }
            Err(ReadError::Busy) => Err(Failure::Busy),
            Err(_) => Err(Failure::Failed),
        }
    }

    async fn send_bytes(
        &self,
        mapping: &Arc<Mapping>,
        span: Span,
        requester: Requester,
    ) -> Result<(), Failure> {
        let range = range_of(span, mapping.length).ok_or(Failure::Failed)?;
        let (first, body) = self.start(mapping, range, Leases::new(), requester).await?;
        self.send(Response::Bytes(body))?;
        self.stream(mapping, range, first, requester).await
    }

    /// Starts the fills of a range and waits for its first bytes, unless `leases` has them. The response is delayed
    /// until then, so that it can report their source, and a request that gets no bytes is counted as failed.
    async fn start(
        &self,
        mapping: &Arc<Mapping>,
        range: ByteRange,
        leases: Leases,
        requester: Requester,
    ) -> Result<(Leases, Body), Failure> {
        if requester == Requester::Peer && !self.is_own {
            prefetch::note_peer_read(self.shard, mapping, &self.signer, range);
            sizing::note_peer_read(self.shard, mapping, range);
        }
        let rest = ByteRange::new(range.start + leased_bytes(&leases), range.end);
        let mut overhang = 0;
        if let Some(first) = self.block_want(mapping, rest, requester) {
            // The peer has divided its client's read already.
            let parts = fill::ahead::parts_of(self.shard, mapping.class, rest, u64::MAX);
            if leases.is_empty() {
                overhang = fill::ahead::prepare_after(self.shard, &first, parts);
            } else {
                fill::ahead::prepare_parts(self.shard, &first, parts);
            }
        }
        let (leases, is_from_origin) = match leases.is_empty() && !range.is_empty() {
            true => self.read(mapping, range, requester, overhang).await?,
            false => (leases, false),
        };
        Ok((leases, Body { span: span_of(range), is_from_origin }))
    }

    /// Sends `rest`, which starts with the bytes of `leases`.
    async fn stream(
        &self,
        mapping: &Arc<Mapping>,
        mut rest: ByteRange,
        mut leases: Leases,
        requester: Requester,
    ) -> Result<(), Failure> {
        while !rest.is_empty() {
            if leases.is_empty() {
                (leases, _) = self.read(mapping, rest, requester, 0).await?;
            }
            let bytes = leased_bytes(&leases);
            if !self.responder.send_data(std::mem::take(&mut leases)).await {
                break;
            }
            rest.start += bytes;
            self.shard.counters.peer_count(PeerCount::SentBytes, bytes);
        }
        Ok(())
    }

    fn block_want(
        &self,
        mapping: &Arc<Mapping>,
        range: ByteRange,
        requester: Requester,
    ) -> Option<BlockWant> {
        let want = fill::block_want(self.shard, mapping, &self.signer, range)?;
        Some(BlockWant { is_own: self.is_own, requester, ..want })
    }

    /// At least the first byte of `range`, and whether it had to come from the origin. For `overhang`, see [`fill::span`].
    async fn read(
        &self,
        mapping: &Arc<Mapping>,
        range: ByteRange,
        requester: Requester,
        overhang: u64,
    ) -> Result<(Leases, bool), Failure> {
        let (shard, kind) = (self.shard, fill::read_kind(range));
        let mut want = self.block_want(mapping, range, requester).ok_or(Failure::Failed)?;
        want.range.end += overhang;
        let owner = shard.geometry.owner(mapping.home_hash, want.index);
        let peer_timeout = shard.member().shared.settings.peer_timeout;
        let deadline = shard.reactor.clock().now().after(peer_timeout);
        // A donor's read joins any fill of bytes that its cache device also has, and that fill may wait for the donee.
        let is_limited =
            requester == Requester::Donee && !Mutation::DonorWaitsForDonee.is_planted();
        let limit = if is_limited { peer_timeout } else { Duration::MAX };
        loop {
            let reading = shard.reactor.timeout(limit, shard.read(owner, want.clone(), kind));
            let call = reading.await.map_err(|_| Failure::Busy)?;
            let is_from_origin = call.waited && !call.is_from_disk && !call.is_from_peer;
            match call.answer {
                ReadAnswer::Bytes(leases) => return Ok((leases, is_from_origin)),
                ReadAnswer::Busy if shard.reactor.clock().now() < deadline => {
                    shard.reactor.sleep(MEMORY_RETRY_INTERVAL).await;
                }
                ReadAnswer::Busy => return Err(Failure::Busy),
                ReadAnswer::VersionGone => {
                    let home = shard.geometry.home(mapping.home_hash);
                    shard.call(home, Box::new(Call::Forget(Arc::clone(mapping)))).await;
                    return Err(Failure::Miss);
                }
                _ if requester == Requester::Donee => return Err(Failure::Miss),
                _ => return Err(Failure::Failed),
            }
        }
    }
}

fn is_version(mapping: &Mapping, request: &Fill) -> bool {
    mapping.length == request.length
        && version_tag(&mapping.etag, mapping.last_modified.as_deref()) == request.tag
}

fn describe(mapping: &Mapping) -> Description {
    Description {
        etag: mapping.etag.to_string(),
        length: mapping.length,
        last_modified: mapping.last_modified.as_deref().map(str::to_owned),
        headers: mapping.headers.to_vec(),
        checksums: mapping.checksums.as_deref().map(<[u8]>::to_vec),
    }
}
