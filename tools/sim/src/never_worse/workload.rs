//! What the clients do. Readers ask for bytes in the ways that query engines do, and abort, pause or read to the end.
//! Half of their objects are new, so that nothing but their own requests can justify what the node fetches of those.

use std::rc::Rc;
use std::time::Duration;

use nilas_base::{ByteRange, Rng};

use super::Scene;
use super::client::{Client, Get, Pause, Spelling};
use super::judge::{Failure, Object};
use super::scenario::{PREFIXES, WORKLOAD_TIME};
use crate::scenario::pick;

/// Objects in each prefix that all clients read.
const SHARED_OBJECTS: usize = 2;
/// The objects that fill the cache.
const FILLER_BLOCKS: u64 = 12;
/// How often a reader resumes one response.
const RESUMES_MAX: usize = 2;
/// The least that a slow client reads between two pauses. The node counts less as no progress.
const PROGRESS_BYTES_MIN: u64 = 4096;

/// Starts clients that read more than the cache holds. They read each object twice, which every policy admits.
pub(super) fn fill_cache(scene: &Rc<Scene>, rng: &mut Rng) {
    let length = FILLER_BLOCKS * scene.scenario.block_bytes();
    let objects = (scene.scenario.cache_bytes() * 5 / 4).div_ceil(length);
    let prefix = rng.below(PREFIXES.len() as u64) as usize;
    let (filling, mut client) = (Rc::clone(scene), Client::new(scene));
    scene.spawn_client(async move {
        for _ in 0..objects {
            let object = filling.judge.borrow_mut().new_object(prefix, length);
            for _ in 0..2 {
                let _ = client.get(&object, Get::exact(ByteRange::new(0, length))).await;
            }
        }
    });
}

/// Starts the readers, the crowd and the writers.
pub(super) fn start(scene: &Rc<Scene>, rng: &mut Rng) {
    let mut shared = Vec::new();
    for prefix in 0..PREFIXES.len() {
        shared.extend((0..SHARED_OBJECTS).map(|_| new_object(scene, rng, prefix)));
    }
    let shared: Rc<[Object]> = shared.into();
    let mut new_task = || Task {
        scene: Rc::clone(scene),
        client: Client::new(scene),
        rng: Rng::from_seed(rng.next_u64()),
        shared: Rc::clone(&shared),
    };
    (0..scene.scenario.readers).for_each(|_| scene.spawn_client(new_task().read_like_engines()));
    (0..scene.scenario.crowd).for_each(|_| scene.spawn_client(new_task().retry_throttled()));
    (0..scene.scenario.writers).for_each(|_| scene.spawn_client(new_task().write()));
}

/// Most objects are much longer than the node's longest read-ahead.
fn new_object(scene: &Scene, rng: &mut Rng, prefix: usize) -> Object {
    let block_bytes = scene.scenario.block_bytes();
    let length = pick(rng, &[0, 5, 24, 48, 48]) * block_bytes + 1 + rng.below(block_bytes);
    scene.judge.borrow_mut().new_object(prefix, length)
}

struct Task {
    scene: Rc<Scene>,
    client: Client,
    rng: Rng,
    /// In the order of their prefixes.
    shared: Rc<[Object]>,
}

impl Task {
    async fn read_like_engines(mut self) {
        let mut queries: Vec<(Object, u64)> = Vec::new();
        while self.continues_after(Duration::from_secs(2)).await {
            // A repeated query finds its bytes in memory, on the device, or partly evicted.
            if queries.is_empty() || self.rng.chance(2, 3) {
                let prefix = self.rng.below(PREFIXES.len() as u64) as usize;
                queries.push((self.draw_object(prefix), self.rng.next_u64()));
            } else {
                self.rng.shuffle(&mut queries);
            }
            let (object, seed) = queries.last().expect("there is one by now");
            let own_rng = std::mem::replace(&mut self.rng, Rng::from_seed(*seed));
            self.query(object).await;
            self.rng = own_rng;
        }
    }

    async fn query(&mut self, object: &Object) {
        match self.rng.below(12) {
            0..5 => self.read_streams(object).await,
            5..7 => self.read_chunks(object).await,
            7..10 => self.read_adjacent(object).await,
            10 => self.client.head(object).await,
            _ => self.client.list(object.prefix).await,
        }
    }

    /// Iceberg's stream, S3A and ClickHouse ask for the rest of the object, and open another stream to seek.
    async fn read_streams(&mut self, object: &Object) {
        let mut position = if self.rng.chance(1, 3) { 0 } else { self.rng.below(object.length) };
        for _ in 0..=self.rng.below(3) {
            let mut get = self.rest_of(object, position);
            get.abort_after_bytes = self.rng.chance(5, 6).then(|| self.draw_bytes());
            get.pause = self.draw_pause();
            position += self.read(object, get).await;
            if position == object.length || self.rng.chance(2, 3) {
                position = self.rng.below(object.length);
            }
        }
    }

    /// Trino, DuckDB and `object_store` read the footer, and then exact ranges at once.
    async fn read_chunks(&mut self, object: &Object) {
        let footer_bytes = 1 + self.rng.below(self.scene.scenario.block_bytes().min(object.length));
        let footer = self.rest_of(object, object.length - footer_bytes);
        self.read(object, footer).await;
        for _ in 0..=self.rng.below(3) {
            let (start, bytes) = (self.rng.below(object.length), self.draw_bytes());
            let mut get = exact(object, start, bytes);
            get.abort_after_bytes = self.rng.chance(1, 5).then(|| self.draw_bytes());
            let (mut client, object) = (Client::new(&self.scene), object.clone());
            self.scene.spawn_client(async move {
                let _ = client.get(&object, get).await;
            });
        }
    }

    /// Buffered readers ask for one exact range after the other, of equal or doubling sizes.
    async fn read_adjacent(&mut self, object: &Object) {
        let block_bytes = self.scene.scenario.block_bytes();
        let mut bytes = pick(&mut self.rng, &[block_bytes / 8, block_bytes, 3 * block_bytes + 1]);
        let (growth, aborts) = (pick(&mut self.rng, &[1, 2]), self.rng.chance(1, 5));
        let mut position = self.rng.below(object.length.div_ceil(2));
        for _ in 0..2 + self.rng.below(5) {
            let mut get = exact(object, position, bytes);
            get.abort_after_bytes = aborts.then(|| self.rng.below(bytes));
            get.pause = self.draw_pause();
            self.read(object, get).await;
            (position, bytes) = (get.range.end, bytes * growth);
            if position == object.length {
                return;
            }
        }
    }

    /// Reads, and resumes after a lost connection as the engines do. Returns the bytes that were read.
    async fn read(&mut self, object: &Object, mut get: Get) -> u64 {
        let start = get.range.start;
        for _ in 0..=RESUMES_MAX {
            let (read_bytes, result) = self.client.get(object, get).await;
            get.range.start += read_bytes;
            if !matches!(result, Err(Failure::Disconnected(_))) {
                break;
            }
            get.spelling =
                if get.range.end == object.length { Spelling::Open } else { Spelling::Closed };
            get.abort_after_bytes = get.abort_after_bytes.map(|bytes| bytes - read_bytes);
            get.pause = None;
        }
        get.range.start - start
    }

    async fn retry_throttled(mut self) {
        while self.continues_after(Duration::from_secs(3)).await {
            let throttles = &self.scene.scenario.throttles;
            let prefix = throttles[self.rng.below(throttles.len() as u64) as usize].prefix;
            let object = self.draw_object(prefix);
            let bytes = 1 + self.rng.below(self.scene.scenario.block_bytes());
            let get = exact(&object, self.rng.below(object.length), bytes);
            let _ = self.client.get(&object, get).await;
        }
    }

    /// Uploads or copies new objects, and reads them back.
    async fn write(mut self) {
        while self.continues_after(Duration::from_secs(4)).await {
            let prefix = self.rng.below(PREFIXES.len() as u64) as usize;
            let length = 2 + self.rng.below(3 * self.scene.scenario.block_bytes());
            let object = self.scene.judge.borrow_mut().new_object(prefix, length);
            let is_written = if self.rng.chance(1, 2) {
                let pause = Duration::from_millis(pick(&mut self.rng, &[0, 3000]));
                self.client.put(&object, pause).await
            } else {
                self.client.copy(&self.shared[prefix * SHARED_OBJECTS], &object).await
            };
            if is_written {
                let get = self.rest_of(&object, 0);
                self.read(&object, get).await;
            }
        }
    }

    /// Waits for up to `longest`, and returns whether the workload is still running.
    async fn continues_after(&mut self, longest: Duration) -> bool {
        let wait = Duration::from_micros(self.rng.below(longest.as_micros() as u64));
        self.scene.reactor.sleep(wait).await;
        self.scene.elapsed().is_some_and(|elapsed| elapsed < WORKLOAD_TIME)
    }

    fn draw_object(&mut self, prefix: usize) -> Object {
        if self.rng.chance(1, 2) {
            return new_object(&self.scene, &mut self.rng, prefix);
        }
        self.shared[prefix * SHARED_OBJECTS + self.rng.below(SHARED_OBJECTS as u64) as usize]
            .clone()
    }

    /// A GET from `start` to the end of the object, in any spelling.
    fn rest_of(&mut self, object: &Object, start: u64) -> Get {
        let spellings = [
            Spelling::Open,
            Spelling::Open,
            Spelling::Closed,
            Spelling::BeyondEnd,
            Spelling::Suffix,
            Spelling::Absent,
            Spelling::Absent,
            Spelling::AbsentWithChecksums,
        ];
        let choices = if start == 0 { spellings.len() } else { spellings.len() - 3 };
        let spelling = spellings[self.rng.below(choices as u64) as usize];
        Get { spelling, ..Get::exact(ByteRange::new(start, object.length)) }
    }

    /// From nothing to more than the longest read-ahead, and mostly little.
    fn draw_bytes(&mut self) -> u64 {
        let blocks = pick(&mut self.rng, &[0, 1, 1, 1, 3, 3, 8, 20]);
        self.rng.below(blocks * self.scene.scenario.block_bytes() + 1)
    }

    /// No pause, a slow reader, a pause that the node must tolerate, or one beyond its limits.
    fn draw_pause(&mut self) -> Option<Pause> {
        let after_bytes = self.draw_bytes();
        let scenario = &self.scene.scenario;
        let once = |duration| Some(Pause { after_bytes, duration, repeats: false });
        match self.rng.below(24) {
            0..3 => {
                let after_bytes = (after_bytes / 4).max(scenario.block_bytes() / 4);
                let after_bytes = after_bytes.max(PROGRESS_BYTES_MIN);
                Some(Pause { after_bytes, duration: Duration::from_millis(300), repeats: true })
            }
            3..5 => once(scenario.pause_limit() * 9 / 10),
            5 => once(scenario.send_idle_timeout * 3 / 2),
            _ => None,
        }
    }
}

/// Up to `bytes` from `start`, and at least one.
fn exact(object: &Object, start: u64, bytes: u64) -> Get {
    Get::exact(ByteRange::new(start, object.length.min(start + bytes.max(1))))
}
