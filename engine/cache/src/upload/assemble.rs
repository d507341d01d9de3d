//! Turns the staged parts of a completed upload into the blocks of its version, at the object's home shard. Reads of
//! the object wait for that, for a limited time, because they would otherwise fetch the same bytes from the origin.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nilas_base::{ByteRange, HashMap, MIB};
use nilas_origin::Signer;
use nilas_shards::Delivered;
use tokio::sync::Mutex;

use super::member::{self, Completion, Member};
use super::parts::{self, Body, Tag};
use super::{ShardUploads, staging};
use crate::call::Call;
use crate::home::open::{self, uploaded};
use crate::home::residency;
use crate::join;
use crate::metrics::WriteAllocation;
use crate::object::identity::{NameRef, ObjectName};
use crate::object::mapping::Mapping;
use crate::owner::fill;
use crate::owner::protect::WRITTEN_USES;
use crate::shard::Shard;

/// Completed uploads that one home works on. More are not cached.
const ASSEMBLIES_MAX: usize = 64;
/// How long reads wait for an assembly.
const READ_WAIT_MAX: Duration = Duration::from_secs(1);
const HOLD_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Segments that are requested together.
const SEGMENTS_IN_FLIGHT_MAX: usize = 4;
/// Blocks are filled in aligned runs of this size, so that the cache device gets large records.
const RUN_BYTES: u64 = MIB;

type Readers = Rc<RefCell<Vec<Delivered<Call>>>>;

/// One home's assemblies.
#[derive(Default)]
pub(super) struct Assemblies {
    count: Cell<usize>,
    readers: RefCell<HashMap<Arc<ObjectName>, Readers>>,
    /// Objects of several segments are copied one at a time, which bounds the bytes outside the stores.
    turn: Mutex<()>,
}

struct Assembly {
    shard: Rc<Shard>,
    uploads: Rc<ShardUploads>,
    name: Arc<ObjectName>,
    signer: Signer,
    completion: Completion,
    members: Vec<Member>,
    readers: Readers,
    /// Whether reads have stopped waiting.
    is_late: Cell<bool>,
}

/// A staged segment, and where it belongs.
struct Segment {
    member: usize,
    body: Body,
    index: u32,
    offset: u64,
}

/// Makes a [`Call::Open`] wait if its object is being assembled; otherwise returns it.
pub(crate) fn hold_back(shard: &Shard, delivered: Delivered<Call>) -> Option<Delivered<Call>> {
    if let (Call::Open(call), Some(uploads)) = (&*delivered, shard.uploads()) {
        let name = NameRef { bucket: &call.name.bucket, key: &call.name.key };
        if let Some(readers) = uploads.assemblies.readers.borrow().get(&name) {
            readers.borrow_mut().push(delivered);
            return None;
        }
    }
    Some(delivered)
}

/// Starts an assembly. The shard is the object's home.
pub(super) fn start(shard: &Rc<Shard>, completion: Completion) {
    let (Some(uploads), Some(signer)) = (shard.uploads(), Signer::from_peer(&completion.writer))
    else {
        return;
    };
    let (name, assemblies) = (completion.name(), &uploads.assemblies);
    if assemblies.count.get() == ASSEMBLIES_MAX || !shard.origin.of(name.bucket).is_at_ease(name) {
        shard.counters.write_allocation(WriteAllocation::NoRoom);
        return member::abort(shard, completion.upload);
    }
    let (name, readers) = (name.to_name(), Readers::default());
    assemblies.count.update(|count| count + 1);
    assemblies.readers.borrow_mut().insert(Arc::clone(&name), Rc::clone(&readers));
    let assembly = Assembly {
        shard: Rc::clone(shard),
        members: Member::with_parts(shard, completion.only_member),
        uploads,
        name,
        signer,
        completion,
        readers,
        is_late: Cell::new(false),
    };
    shard.spawn(assembly.run());
}

impl Assembly {
    async fn run(self) {
        let mut work = pin!(self.assemble());
        let in_time = self.shard.reactor.timeout(READ_WAIT_MAX, work.as_mut()).await;
        self.release_readers();
        let outcome = match in_time {
            Ok(outcome) => outcome,
            Err(_) => work.await,
        };
        self.shard.counters.write_allocation(outcome);
        self.uploads.assemblies.count.update(|count| count - 1);
        join::all(self.members.iter().map(|it| it.discard(self.completion.upload))).await;
    }

    fn release_readers(&self) {
        self.is_late.set(true);
        let table = &self.uploads.assemblies.readers;
        // A later upload's entry is taken out meanwhile too, so that no read waits twice.
        let entry = table.borrow_mut().remove(&self.name);
        self.readers.take().into_iter().for_each(|reader| open::serve(&self.shard, reader));
        if let Some(later) = entry.filter(|readers| !Rc::ptr_eq(readers, &self.readers)) {
            table.borrow_mut().insert(Arc::clone(&self.name), later);
        }
    }

    async fn assemble(&self) -> WriteAllocation {
        let (shard, completion, name) = (&self.shard, &self.completion, self.completion.name());
        let era = shard.moment(name, shard.geometry.home_hash(name)).era();
        // The parts may be on a member that the purge has not reached yet.
        if shard.cluster.as_ref().is_some_and(|local| local.is_fenced(name)) {
            return WriteAllocation::Overtaken;
        }
        let known = join::all(self.members.iter().map(|it| it.parts(completion.upload))).await;
        let selected = parts::select(&completion.parts, &known);
        if selected.iter().all(Option::is_none) {
            return WriteAllocation::NoRoom;
        }
        if !self.wait_for_end_of_write().await {
            return WriteAllocation::Overtaken;
        }
        let Some(head) = uploaded::head(shard, &self.name, &self.signer).await else {
            return WriteAllocation::Unproven;
        };
        let mapping = &head.mapping;
        if mapping.era != era {
            return WriteAllocation::Overtaken;
        }
        let is_same =
            Tag::of(&mapping.etag) == Some(completion.tag) && is_served_as_stored(mapping);
        let Some(segments) = place(&selected, mapping.length).filter(|_| is_same) else {
            return WriteAllocation::Unproven;
        };
        self.copy(mapping, &segments).await;
        let is_kept = residency::has_all(shard, mapping).await;
        // Reads that have stopped waiting may have seen a newer state of the key.
        let head = match self.is_late.get() {
            true => uploaded::head(shard, &self.name, &self.signer).await,
            false => Some(head),
        };
        if let Some(head) = head {
            head.install(shard, &self.signer);
        }
        if is_kept { WriteAllocation::Kept } else { WriteAllocation::NoRoom }
    }

    /// Another member's write holds the key until its end arrives, on another connection than the completion. Returns
    /// false if the key stays held.
    async fn wait_for_end_of_write(&self) -> bool {
        let (shard, name) = (&self.shard, self.completion.name());
        let limit = shard.cluster.as_ref().map(|local| local.shared.settings.peer_timeout);
        let deadline = shard.reactor.clock().now().after(limit.unwrap_or_default());
        while shard.is_held(name, shard.geometry.home_hash(name)) {
            if shard.reactor.clock().now() >= deadline {
                return false;
            }
            shard.reactor.sleep(HOLD_POLL_INTERVAL).await;
        }
        true
    }

    /// Moves the segments into the version's blocks.
    async fn copy(&self, mapping: &Arc<Mapping>, segments: &[Segment]) {
        let _turn = match segments {
            [] | [_] => None,
            _ => Some(self.uploads.assemblies.turn.lock().await),
        };
        // The bytes that are taken and not yet filled in, and the segments that cover them.
        let (mut pending, mut taken) = (ByteRange::new(0, 0), Vec::<(u64, Bytes)>::new());
        for batch in segments.chunks(SEGMENTS_IN_FLIGHT_MAX) {
            let takes = batch.iter().map(|it| self.members[it.member].take(it.body, it.index));
            for (segment, bytes) in batch.iter().zip(join::all(takes).await) {
                let Some(bytes) = bytes else { continue };
                if segment.offset != pending.end {
                    self.fill(mapping, pending, &taken).await;
                    pending.start = segment.offset;
                }
                pending.end = segment.offset + bytes.len() as u64;
                taken.push((segment.offset, bytes));
            }
            let border = pending.start.max(pending.end / RUN_BYTES * RUN_BYTES);
            self.fill(mapping, ByteRange::new(pending.start, border), &taken).await;
            pending.start = border;
            taken.retain(|(offset, bytes)| offset + bytes.len() as u64 > border);
        }
        self.fill(mapping, pending, &taken).await;
    }

    async fn fill(&self, mapping: &Arc<Mapping>, mut range: ByteRange, taken: &[(u64, Bytes)]) {
        while let Some(mut want) = fill::block_want(&self.shard, mapping, &self.signer, range) {
            want.uses = WRITTEN_USES;
            range.start += want.range.len();
            let owner = self.shard.geometry.owner(mapping.home_hash, want.index);
            let taken = taken.to_vec();
            let job = move |shard: &Rc<Shard>| staging::fill_block(shard, &want, &taken);
            self.uploads.node.run_on(owner, job).await;
        }
    }
}

/// The segments whose offsets are known, in order; `None` if the parts do not fit an object of this length.
fn place(selected: &[Option<(usize, Body)>], object_bytes: u64) -> Option<Vec<Segment>> {
    let lengths: Vec<_> = selected.iter().map(|part| part.map(|(_, body)| body.length)).collect();
    let mut segments = Vec::new();
    for (part, start) in selected.iter().zip(parts::offsets(&lengths, object_bytes)?) {
        let (Some((member, body)), Some(start)) = (*part, start) else { continue };
        segments.extend((0..body.segments()).map(|index| Segment {
            member,
            body,
            index,
            offset: start + u64::from(index) * body.segment_bytes,
        }));
    }
    Some(segments)
}

/// A multipart upload gets its storage class and encoding when it is created, so only the HEAD shows them.
fn is_served_as_stored(mapping: &Mapping) -> bool {
    let headers = String::from_utf8_lossy(&mapping.headers);
    let mut headers = headers.lines().filter_map(|line| line.split_once(':'));
    headers.all(|(name, value)| super::headers::allows_caching(name, value.trim().as_bytes()))
}
