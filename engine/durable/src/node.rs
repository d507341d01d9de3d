//! What the shards of a node share: the store's file and state, and the ways to reach one another.
//! The first shard publishes each new view here, and hands it to all shards.

use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use nilas_cache::cluster::PeerService;
use nilas_cache::shard::Shard;
use nilas_ec::layout::Document;
use nilas_ec::message::Report;
use nilas_ec::store::Superblock;
use nilas_ec::{StoreId, StreamId};
use nilas_shards::File;
use tokio::sync::Notify;

use crate::fleet::{Fleet, MemberCondition, Stage};
use crate::lane::{Activity, Verified};
use crate::transport::v2::Health;
use crate::upkeep::{Admission, Deposits, FailedUploads, Links};
use crate::{BrokenLink, Counter, Counters, Impairment, Local, Mailboxes, View, lane, upkeep};

/// The share of a lane up to which new blobs are placed on it, in percent.
const PLACED_PERCENT: u64 = 45;
/// The same while the layout has named logs, which take up to a quarter of a lane during a takeover.
const PLACED_PERCENT_BESIDE_NAMED_LOGS: u64 = 30;

/// How a node runs its logs.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The bucket of the layout object.
    pub layout_bucket: String,
    /// Its key.
    pub layout_key: String,
    /// The length of a chunk of a new blob; even.
    pub chunk_bytes: u32,
    /// How long a dead node's replicas and fragments wait for it to come back.
    pub repair_delay: Duration,
}

/// See the module.
pub struct Node {
    /// Its settings.
    pub settings: Settings,
    /// Its store.
    pub superblock: Superblock,
    /// What it counts.
    pub counters: Counters,
    pub(crate) file: File,
    pub(crate) seed: u64,
    pub(crate) mailboxes: Mailboxes<Local>,
    pub(crate) recovered_lanes: Counter,
    pub(crate) admission: Admission,
    /// The live bytes of each lane.
    pub(crate) lane_bytes: Vec<Counter>,
    pub(crate) lane_activity: Vec<Activity>,
    /// Whether a member has said that its condition has changed, so that all are greeted at once.
    pub(crate) has_news: AtomicBool,
    /// The newest layout revision that a peer has reported.
    pub(crate) peer_revision: Counter,
    /// Makes the first shard read the layout now.
    pub(crate) read_layout: Notify,
    /// The revision of the first layout that it has read. No later term can have written to its store before its start.
    pub(crate) first_revision: OnceLock<u64>,
    /// Whether its store is in another place than at its last start.
    pub(crate) has_moved: AtomicBool,
    is_failed: AtomicBool,
    /// Whether it has drained, and may be stopped and wiped at any time.
    is_retired: AtomicBool,
    /// The layout of the newest view, with the rest of its object.
    document: Mutex<Arc<Document>>,
    /// The lanes that are in doubt.
    doubts: Mutex<BTreeMap<u16, Verified>>,
    /// The active term of each log of which its store should have a copy, and was found to have none.
    missed_terms: Mutex<BTreeMap<StreamId, u64>>,
    view: Mutex<Arc<View>>,
    links: Mutex<Links>,
    /// What it tells the members about itself.
    condition: Mutex<MemberCondition>,
    fleet: Mutex<Arc<Fleet>>,
    /// What the node of each store has last said about itself.
    healths: Mutex<BTreeMap<StoreId, Health>>,
    deposits: Mutex<Deposits>,
    failed_uploads: Mutex<FailedUploads>,
}

impl Node {
    /// A node with a formatted store. `seed` must differ at each start.
    pub fn new(
        settings: Settings,
        file: File,
        superblock: Superblock,
        shards: u16,
        seed: u64,
    ) -> Arc<Node> {
        Arc::new(Node {
            settings,
            superblock,
            counters: Counters::default(),
            file,
            seed,
            mailboxes: Mailboxes::new(shards),
            recovered_lanes: Counter::default(),
            admission: Admission::default(),
            lane_bytes: (0..superblock.lanes).map(|_| Counter::default()).collect(),
            lane_activity: (0..superblock.lanes).map(|_| Activity::default()).collect(),
            has_news: AtomicBool::new(false),
            peer_revision: Counter::default(),
            read_layout: Notify::new(),
            first_revision: OnceLock::new(),
            has_moved: AtomicBool::new(false),
            is_failed: AtomicBool::new(false),
            is_retired: AtomicBool::new(false),
            document: Mutex::default(),
            doubts: Mutex::default(),
            missed_terms: Mutex::default(),
            view: Mutex::default(),
            links: Mutex::default(),
            condition: Mutex::default(),
            fleet: Mutex::default(),
            healths: Mutex::default(),
            deposits: Mutex::default(),
            failed_uploads: Mutex::default(),
        })
    }

    /// Starts a shard's part. Its user must be set before the shard's tasks run.
    pub fn start(self: &Arc<Self>, shard: &Rc<Shard>) -> Rc<Local> {
        let local = Rc::new(Local::new(Arc::clone(self), Rc::clone(shard)));
        shard.set_peer_service(Rc::downgrade(&local) as Weak<dyn PeerService>);
        self.mailboxes.serve(shard, Rc::clone(&local));
        let lanes = (shard.id.0..self.superblock.lanes).step_by(self.mailboxes.shards());
        lanes.for_each(|number| shard.spawn(lane::run(Rc::clone(&local), number)));
        if shard.id.0 == 0 {
            upkeep::start(&local);
        }
        local
    }

    /// What the node knows of the layout and the members.
    pub fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// The newest layout with the rest of its object. A shard's view may be older.
    pub(crate) fn document(&self) -> Arc<Document> {
        Arc::clone(&self.document.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn set_document(&self, document: Document) {
        let revision = document.layout.revision;
        *self.document.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(document);
        self.first_revision.get_or_init(|| revision);
    }

    pub(crate) fn doubts(&self) -> MutexGuard<'_, BTreeMap<u16, Verified>> {
        self.doubts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn missed_terms(&self) -> MutexGuard<'_, BTreeMap<StreamId, u64>> {
        self.missed_terms.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn deposits(&self) -> MutexGuard<'_, Deposits> {
        self.deposits.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn failed_uploads(&self) -> MutexGuard<'_, FailedUploads> {
        self.failed_uploads.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::SeqCst)
    }

    pub(crate) fn set_retired(&self, is_retired: bool) {
        self.is_retired.store(is_retired, Ordering::SeqCst);
    }

    /// Hands a view to every shard. Views arrive in the order of these calls.
    pub(crate) fn publish(&self, view: View) {
        let view = Arc::new(view);
        *self.view.lock().unwrap_or_else(PoisonError::into_inner) = Arc::clone(&view);
        self.on_each_shard(move |local| local.set_view(view));
    }

    /// Runs `work` on every shard, in the order of these calls.
    pub(crate) fn on_each_shard(&self, work: impl FnOnce(&Local) + Clone + Send + 'static) {
        for shard in 0..self.mailboxes.shards() {
            let work = work.clone();
            drop(self.mailboxes.run(shard, move |local| {
                work(&local);
                async {}
            }));
        }
    }

    /// The links between live members that do not work, as far as this node knows. They are probed while there are logs.
    pub fn broken_links(&self) -> Vec<BrokenLink> {
        self.links().broken.clone()
    }

    /// The live members whose stores this node cannot use because they are older than 0.3.0, and what to do.
    pub fn old_members(&self) -> Option<String> {
        self.links().old_members.clone()
    }

    /// Why this member should get no requests, if it is cut off from the owners of the partitions.
    pub fn isolation(&self) -> Option<String> {
        self.links().isolation.clone()
    }

    pub(crate) fn links(&self) -> MutexGuard<'_, Links> {
        self.links.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn condition(&self) -> MutexGuard<'_, MemberCondition> {
        self.condition.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What keeps this node from working, if anything.
    pub fn impairment(&self) -> Option<Impairment> {
        self.condition().impairment
    }

    pub(crate) fn advance(&self, stage: Stage) {
        let mut condition = self.condition();
        condition.stage = condition.stage.max(stage);
    }

    /// Says that the node was told to stop. Its logs and fragments start to move, and it gets no new ones.
    pub fn begin_leaving(&self) {
        self.advance(Stage::Leaving);
    }

    /// Says that the node has no clients any more. Logs that no member can take are closed once they are uploaded.
    pub fn finish_serving(&self) {
        self.advance(Stage::Finished);
    }

    pub(crate) fn fleet(&self) -> Arc<Fleet> {
        Arc::clone(&self.fleet.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn set_fleet(&self, fleet: Fleet) {
        *self.fleet.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(fleet);
    }

    /// Whether all lanes have been recovered.
    pub fn is_recovered(&self) -> bool {
        self.recovered_lanes.get() == u64::from(self.superblock.lanes)
    }

    /// The state of the store.
    pub fn report(&self) -> Report {
        let fullest = self.lane_bytes.iter().map(Counter::get).max().unwrap_or(0);
        let limit = self.placed_bytes_max();
        let lanes = if self.is_failed() { 0 } else { u64::from(self.superblock.lanes) };
        Report {
            store: self.store_id(),
            is_failed: self.is_failed(),
            bytes: self.superblock.bytes,
            used_bytes: self.lane_bytes.iter().map(Counter::get).sum(),
            room_bytes: limit.saturating_sub(fullest) * lanes,
            revision: self.view().layout.revision,
        }
    }

    /// What it says about itself beyond its report.
    pub(crate) fn health(&self) -> Health {
        let (doubted, links) = (self.doubted_logs(&self.document()), self.links().own.clone());
        Health { doubted, links, layout_age: None }
    }

    /// What the node of each store has last said about itself.
    pub(crate) fn healths(&self) -> MutexGuard<'_, BTreeMap<StoreId, Health>> {
        self.healths.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The live bytes of a lane up to which new blobs are placed on it.
    pub(crate) fn placed_bytes_max(&self) -> u64 {
        let percent = match self.view().layout.has_named_logs() {
            true => PLACED_PERCENT_BESIDE_NAMED_LOGS,
            false => PLACED_PERCENT,
        };
        self.superblock.lane(0).ring_bytes / 100 * percent
    }

    /// The shard that writes a log on this node. A named log is written where its lane runs, which saves a message.
    pub(crate) fn writer_shard(&self, stream: StreamId) -> usize {
        let number =
            if stream.is_named() { stream.lane(self.superblock.lanes).into() } else { stream.0 };
        (number % self.mailboxes.shards() as u64) as usize
    }

    pub(crate) fn is_failed(&self) -> bool {
        self.is_failed.load(Ordering::Acquire) || self.is_copy()
    }

    /// Stops all writes to the store, and its part in every log.
    pub(crate) fn fail(&self, cause: &dyn std::fmt::Display) {
        if !self.is_failed.swap(true, Ordering::AcqRel) {
            tracing::error!(
                "the write-back store has failed ({cause}), and takes no more writes; once nilas \
                 write-back status shows nothing unavailable or degraded, stop this node, check \
                 its disk, delete the store and start it again"
            );
        }
    }

    pub(crate) fn note_peer_revision(&self, revision: u64, known: u64) {
        if revision > known && self.peer_revision.raise_to(revision) {
            self.read_layout.notify_one();
        }
    }
}
