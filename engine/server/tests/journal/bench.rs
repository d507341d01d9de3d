//! The shards of one node on one thread, and the file that outlives them.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use nilas_base::{Clock, ShardId};
use nilas_cache::call::{OpenWant, Requester, Stage, WriteId};
use nilas_cache::home::invalidate::{self, Touched, Write};
use nilas_cache::home::persist::{
    Mirror, NotDurable, Persist, Recovered, checkpoint, flush, reshard,
};
use nilas_cache::home::{open, purge};
use nilas_cache::metrics::Metrics;
use nilas_cache::object::identity::{Geometry, NameRef};
use nilas_cache::object::mapping::{Mapping, StoreClass};
use nilas_cache::object::purge_log::{Purge, PurgeScope};
use nilas_cache::owner::disk::DeviceAreas;
use nilas_cache::shard::Shard;
use nilas_config::{Inputs, Order, load};
use nilas_engine::node::assembly::{Plan, ShardParts};
use nilas_net::range::RangeForm;
use nilas_origin::{OriginPort, PortLimits, Signer};
use nilas_shards::area::DevicePools;
use nilas_shards::disk::{AreaKind, DeviceId, Layout, Superblock};
use nilas_shards::journal::{JournalUsage, OfflineJournals};
use nilas_shards::{
    Exchange, File, Reactor, RingBody, RingOptions, SimulatedWorld, Wait, open_ring,
};
use tempfile::TempDir;

pub(crate) const BUCKET: &str = "lake";
const ORIGIN: [u8; 16] = [7; 16];
const SHARDS: u16 = 2;
/// No origin confirms a recovered file here, so most files are declared immutable.
const DECLARED: [&str; 2] = ["--cache.immutable_globs", "lake/**/metadata/*.avro"];

/// What shards leave behind.
pub(crate) struct Disk {
    body: Body,
    layout: RefCell<Layout>,
}

/// Where the shards run.
enum Body {
    /// On epoll, on a file in this folder.
    Real(TempDir),
    /// In a world with this disk.
    Simulated(Rc<SimulatedWorld>, File),
}

impl Disk {
    /// One with so many MiB for the mappings of each shard.
    pub(crate) fn new(area_mib: u64) -> Disk {
        let body = Body::Real(tempfile::tempdir().expect("a folder"));
        let disk = Disk { body, layout: layout(area_mib, 3) };
        let file = std::fs::File::create(disk.path()).expect("a file");
        file.set_len(disk.layout.borrow().superblock.device_bytes).expect("room");
        disk
    }

    /// The same in a world of its own.
    pub(crate) fn simulated(area_mib: u64, seed: u64) -> Disk {
        let (layout, world) = (layout(area_mib, 3), SimulatedWorld::new(seed));
        let file = world.create_file(layout.borrow().superblock.device_bytes);
        Disk { body: Body::Simulated(Rc::new(world), file), layout }
    }

    /// Blank disks in one world.
    pub(crate) fn several<const COUNT: usize>(seed: u64) -> [Disk; COUNT] {
        let world = Rc::new(SimulatedWorld::new(seed));
        std::array::from_fn(|number| {
            let layout = layout(1, number as u8);
            let file = world.create_file(layout.borrow().superblock.device_bytes);
            Disk { body: Body::Simulated(Rc::clone(&world), file), layout }
        })
    }

    pub(crate) fn path(&self) -> PathBuf {
        let Body::Real(folder) = &self.body else { panic!("a simulated disk has no path") };
        folder.path().join("device")
    }

    /// The world that it is in, and its file there.
    pub(crate) fn world(&self) -> (&SimulatedWorld, &File) {
        let Body::Simulated(world, file) = &self.body else { panic!("it is a real disk") };
        (world, file)
    }

    fn file(&self, is_read_only: bool) -> File {
        if let Body::Simulated(_, file) = &self.body {
            return file.clone();
        }
        let mut options = std::fs::File::options();
        File::from(options.read(true).write(!is_read_only).open(self.path()).expect("the file"))
    }

    /// Starts shards on it.
    pub(crate) fn start(&self) -> Bench {
        Start::default().on(self)
    }
}

/// How shards are started.
#[derive(Clone, Copy)]
pub(crate) struct Start {
    pub origin: [u8; 16],
    pub flags: &'static [&'static str],
    pub is_read_only: bool,
    pub shards: u16,
}

impl Default for Start {
    fn default() -> Start {
        Start { origin: ORIGIN, flags: &[], is_read_only: false, shards: SHARDS }
    }
}

impl Start {
    pub(crate) fn on(self, disk: &Disk) -> Bench {
        self.on_all(&[disk])
    }

    pub(crate) fn on_all(self, disks: &[&Disk]) -> Bench {
        let (shards, memory) = (self.shards.to_string(), format!("{}MiB", 8 * self.shards));
        let flags =
            ["--shards", &shards, "--cache.data_bytes", &memory, "--cache.metadata_bytes", &memory];
        let declared = if self.flags.contains(&DECLARED[0]) { &[][..] } else { &DECLARED };
        let arguments =
            flags.iter().chain(declared).chain(self.flags).map(|flag| (*flag).to_owned()).collect();
        let order = load(&Inputs { arguments, variables: Vec::new(), cores: 2 });
        let Order::Run { config, .. } = order.unwrap_or_else(|errors| panic!("{errors}")) else {
            panic!("the flags say to run")
        };
        let (port, queue) = OriginPort::pair(PortLimits::default());
        // Nobody asks anything of the origin here.
        drop(queue);
        let world = match &disks[0].body {
            Body::Real(_) => None,
            Body::Simulated(world, _) => Some(Rc::clone(world)),
        };
        let clock = world.as_ref().map_or_else(Clock::system, |world| world.clock());
        let pools = |disk: &&Disk| DevicePools::new(&disk.layout.borrow());
        let plan = Plan::new(&config, self.origin, clock, port)
            .with_pools(disks.iter().filter_map(pools).collect());
        let (_metrics, counters) = Metrics::new(usize::from(self.shards));
        let seats = Exchange::mesh(usize::from(self.shards)).into_iter().zip(counters);
        let shard = |(number, (seat, counters))| {
            let reactor = world.as_ref().map_or_else(|| real(&plan), |world| world.reactor());
            let listener = reactor.listen(SocketAddr::from(([127, 0, 0, 1], 0)));
            let areas = |disk: &&Disk| {
                if let Some(pools) = pools(disk) {
                    return DeviceAreas::pooled(
                        String::new(),
                        disk.file(false),
                        &pools,
                        ShardId(number),
                    );
                }
                let layout = disk.layout.borrow();
                let place = |kind| layout.superblock.place(kind, number).expect("it was laid out");
                let (data, metadata) = (place(AreaKind::Data), place(AreaKind::Metadata));
                let (file, mappings) = (disk.file(self.is_read_only), place(AreaKind::Mappings));
                DeviceAreas::single(file, data, metadata, mappings)
            };
            let devices = disks.iter().map(areas).collect();
            let parts = ShardParts { id: ShardId(number), seat, counters, devices, reactor };
            plan.assemble(parts, listener.expect("a free port")).expect("a shard")
        };
        let shards = (0..self.shards).zip(seats).map(shard).collect();
        Bench { shards, world }
    }
}

/// Prepares simulated disks for so many shards as a start does, but cuts the power after `steps` steps of the world at the
/// latest. Returns whether it had finished.
pub(crate) fn try_reshard(disks: &[&Disk], shards: u16, steps: u64) -> bool {
    if disks.iter().all(|disk| disk.layout.borrow().serves(shards)) {
        return true;
    }
    let (world, _) = disks[0].world();
    let (reactor, mut journals) = (world.reactor(), Vec::new());
    for disk in disks {
        let (file, layout) = (disk.file(false), disk.layout.borrow().clone());
        Superblock::COPIES_AT
            .iter()
            .for_each(|at| world.overwrite_disk(&file, *at, &layout.encode()));
        journals.push(OfflineJournals::new(&reactor, file, layout));
    }
    let running = reactor.clone();
    reactor.spawn(async move {
        let geometry = Geometry { origin_id: ORIGIN, block_bytes: 2 << 20, shards };
        assert!(
            reshard(&running, &mut journals, geometry, 64 << 20).await.iter().all(Result::is_ok)
        );
    });
    let is_complete = (0..steps).any(|_| !world.step() || reactor.task_count() == 0);
    world.remove_reactor(&reactor);
    for disk in disks {
        world.crash_disk(&disk.file(false));
        let bytes = world.disk_bytes(&disk.file(false));
        let [first, second] = Superblock::COPIES_AT.map(|at| &bytes[at as usize..]);
        disk.layout.replace(Layout::of_copies(first, second).expect("one copy is whole"));
    }
    is_complete
}

fn layout(area_mib: u64, id: u8) -> RefCell<Layout> {
    let areas = |shard| {
        [(AreaKind::Mappings, area_mib), (AreaKind::Data, 1), (AreaKind::Metadata, 1)]
            .map(|(kind, mib)| (kind, shard, mib << 20))
    };
    let areas: Vec<_> = (0..SHARDS).flat_map(areas).collect();
    RefCell::new(Superblock::lay_out(DeviceId([id; 16]), 1 << 20, 1 << 14, &areas).into())
}

fn real(plan: &Plan) -> Reactor {
    let ring = open_ring(RingBody::Epoll, RingOptions::default()).expect("epoll is there");
    Reactor::new(ring, plan.clock().clone())
}

/// Running shards. Dropped, they end at once, without a word to the disk.
pub(crate) struct Bench {
    pub shards: Vec<Rc<Shard>>,
    world: Option<Rc<SimulatedWorld>>,
}

impl Drop for Bench {
    fn drop(&mut self) {
        for shard in &self.shards {
            match &self.world {
                Some(world) => world.remove_reactor(&shard.reactor),
                None => shard.reactor.close(),
            }
        }
    }
}

/// A key that is declared immutable.
pub(crate) fn key(number: usize) -> String {
    format!("t/metadata/{number}.avro")
}

/// A data file that is immutable by its name, once its table is known.
pub(crate) fn data_file(table: &str, number: usize) -> String {
    format!("{table}/data/{number}-6f1c2e0a-3b4d-4c5e-8f90-a1b2c3d4e5f6.parquet")
}

pub(crate) fn name(key: &str) -> NameRef<'_> {
    NameRef { bucket: BUCKET, key }
}

pub(crate) fn write_to(id: u64, key: &str) -> Write<'_> {
    Write { id: WriteId(id), touched: Touched::Key(name(key)) }
}

impl Bench {
    /// Turns all shards until a future of the first one's has ended.
    pub(crate) fn run<T: 'static>(&self, future: impl Future<Output = T> + 'static) -> T {
        let output = Rc::new(RefCell::new(None));
        let told = Rc::clone(&output);
        self.shards[0].spawn_caller(async move { *told.borrow_mut() = Some(future.await) });
        self.turn_until(|| output.borrow_mut().take())
    }

    fn turn_until<T>(&self, mut found: impl FnMut() -> Option<T>) -> T {
        let clock = self.shards[0].reactor.clock();
        let start = clock.now();
        loop {
            match &self.world {
                Some(world) => drop(world.step()),
                None => self.shards.iter().for_each(|shard| {
                    shard.reactor.turn(Wait::No);
                }),
            }
            if let Some(found) = found() {
                return found;
            }
            assert!(clock.now().since(start).as_secs() < 60, "it takes too long");
        }
    }

    /// Waits until everything is known that the disk tells, and installed; says what it was worth.
    pub(crate) fn recover(&self) -> Vec<Recovered> {
        let persists: Vec<&Persist> = self.shards.iter().map(|shard| persist(shard)).collect();
        self.turn_until(|| persists.iter().all(|it| it.is_taken_back()).then_some(()));
        persists.iter().filter_map(|persist| persist.recovered.get()).collect()
    }

    /// A clean stop.
    pub(crate) fn stop(self) {
        for shard in &self.shards {
            let flushing = Rc::clone(shard);
            self.run(async move { flush(&flushing).await });
        }
    }

    /// A sudden end, some time after everything that was appended has been written.
    pub(crate) fn write_then_end(self) {
        let reactor = self.shards[0].reactor.clone();
        self.run(async move { reactor.sleep(std::time::Duration::from_millis(300)).await });
    }

    pub(crate) fn home(&self, key: &str) -> &Rc<Shard> {
        let geometry = &self.shards[0].geometry;
        &self.shards[geometry.home(geometry.home_hash(name(key))).index()]
    }

    /// The home learns a version of an object, as it is told by the origin now.
    pub(crate) fn learn(&self, key: &str, version: u64) -> Arc<Mapping> {
        self.learn_as(key, version, StoreClass::Metadata)
    }

    /// The same of an object of this class, none of whose end is known to be planning metadata.
    pub(crate) fn learn_as(&self, key: &str, version: u64, class: StoreClass) -> Arc<Mapping> {
        let home = self.home(key);
        let hash = home.geometry.home_hash(name(key));
        let moment = home.moment(name(key), hash);
        let etag = format!("\"{version}\"");
        let mapping = Arc::new(Mapping {
            name: name(key).to_name(),
            home_hash: hash,
            version: home.geometry.version(name(key), &etag, version, moment.era()),
            headers: format!("etag: {etag}\r\n").into_bytes().into(),
            etag: etag.into(),
            length: version,
            last_modified: Some("Thu, 01 Jan 2015 00:00:00 GMT".into()),
            checksums: Some(Box::default()),
            era: moment.era(),
            class,
            tail_start: version,
        });
        open::install(home, &mapping, hash, moment, &nilas_origin::Signer::Node)
            .expect("nothing has happened since");
        mapping
    }

    /// What a reader is told without asking the origin.
    pub(crate) fn find(&self, key: &str) -> Option<Arc<Mapping>> {
        self.find_tailed(key, None)
    }

    /// The same of the node's own read, which says from where on the object is planning metadata.
    pub(crate) fn find_tailed(&self, key: &str, tail_start: Option<u64>) -> Option<Arc<Mapping>> {
        let want = OpenWant {
            body: false,
            range: RangeForm::Absent,
            checksums: true,
            tail_start,
            is_own: tail_start.is_some(),
            requester: Requester::Local,
            pinned: None,
        };
        open::find(self.home(key), name(key), &want, &Signer::Node).map(|found| found.mapping)
    }

    /// Whether the home has a mapping that is in the journal too, as only those of immutable objects are.
    pub(crate) fn is_journaled(&self, key: &str) -> bool {
        let mut mappings = self.home(key).home.mappings.borrow_mut();
        mappings.peek(name(key)).is_some_and(|entry| entry.journaled.is_some())
    }

    pub(crate) fn note_table(&self, root: &str) {
        for shard in &self.shards {
            shard.home.judge.borrow_mut().note_root(BUCKET, root, true);
        }
    }

    pub(crate) fn is_held(&self, key: &str) -> bool {
        let home = self.home(key);
        home.is_held(name(key), home.geometry.home_hash(name(key)))
    }

    pub(crate) fn begin(&self, write: Write<'static>) -> Result<(), NotDurable> {
        let shard = Rc::clone(&self.shards[0]);
        self.run(async move { invalidate::begin(&shard, &write).await.map(|_| ()) })
    }

    pub(crate) fn begin_key(&self, id: u64, key: &str) -> Result<(), NotDurable> {
        let (shard, key) = (Rc::clone(&self.shards[0]), key.to_owned());
        self.run(async move { invalidate::begin(&shard, &write_to(id, &key)).await.map(|_| ()) })
    }

    pub(crate) fn announce_key(&self, id: u64, key: &str, stage: Stage) {
        let (shard, key) = (Rc::clone(&self.shards[0]), key.to_owned());
        self.run(async move { invalidate::announce(&shard, &write_to(id, &key), stage).await });
    }

    /// A whole write of known outcome.
    pub(crate) fn write_key(&self, id: u64, key: &str) {
        self.begin_key(id, key).expect("the disk is sound");
        self.announce_key(id, key, Stage::Settled);
    }

    pub(crate) fn purge(&self, scope: PurgeScope) -> Result<(), NotDurable> {
        let (shard, what) =
            (Rc::clone(&self.shards[0]), Purge { bucket: BUCKET.to_owned(), scope });
        self.run(async move { purge::purge(&shard, &what).await })
    }

    /// Makes a checkpoint on every shard whose disk can be written.
    pub(crate) fn checkpoint(&self) {
        for shard in &self.shards {
            let shard = Rc::clone(shard);
            self.run(async move { checkpoint_of(&shard).await });
        }
    }

    pub(crate) fn journal(&self, shard: usize) -> &Mirror {
        persist(&self.shards[shard]).journal()
    }

    pub(crate) fn usage(&self, shard: usize) -> JournalUsage {
        self.journal(shard).usages().next().expect("there is a disk")
    }
}

pub(crate) async fn checkpoint_of(shard: &Rc<Shard>) {
    let persist = persist(shard);
    let made = checkpoint::checkpoint(shard, persist, persist.journal()).await;
    assert!(made.is_ok() || persist.journal().has_failed());
}

pub(crate) fn persist(shard: &Shard) -> &Persist {
    shard.home.persist.as_ref().expect("it was given a place")
}
