//! The user of one device. It sends one request at a time over one or two connections to a node, and starts again on any
//! node after a failure. It leaves a silent node only once another has taken the device over, or to test that
//! a stale connection cannot write. `upkeep` has its snapshots and the final audit.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use nilas_base::Rng;
use nilas_block::Writers;
use nilas_ec::Durability;
use nilas_net::nbd::{Command, client};

use super::clone::Cloned;
use super::connection::{Nbd, Operation};
use super::disk::{Change, Disk, difference};
use super::{Coverage, Phase};
use crate::cluster::node::Process;
use crate::scenario::pick;
use crate::write_back::{Event, Model};

const CHUNK_BYTES: u64 = 64 << 10;
/// How long a request is awaited before another node is tried.
const SILENCE_TIME: Duration = Duration::from_secs(2);
/// How long a fenced owner is given to respond.
const FENCED_TIME_MAX: Duration = Duration::from_secs(30);
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The operations of a run, on average.
const OPERATIONS: u32 = 60;
const SCAN_READS_MAX: usize = 10;

/// See the module.
pub(crate) struct User {
    pub model: Rc<Model>,
    coverage: Rc<Cell<Coverage>>,
    pub name: String,
    pub writers: Writers,
    pub durability: Durability,
    pub rng: Rng,
    pub disk: Disk,
    /// By name.
    pub snapshots: BTreeMap<String, Vec<u8>>,
    pub snapshots_taken: u64,
    pub clone: Option<Cloned>,
    /// All to one node.
    pub connections: Vec<Nbd>,
}

impl User {
    pub(crate) fn new(
        model: &Rc<Model>,
        coverage: &Rc<Cell<Coverage>>,
        number: u64,
        mut rng: Rng,
    ) -> User {
        let size = pick(&mut rng, &[1, 2, 3]) * CHUNK_BYTES + pick(&mut rng, &[0, 512, 8192]);
        User {
            model: Rc::clone(model),
            coverage: Rc::clone(coverage),
            name: format!("disk-{number}"),
            writers: if rng.chance(1, 2) { Writers::One } else { Writers::Many },
            durability: Durability::Local,
            rng,
            disk: Disk::new(vec![0; size as usize]),
            snapshots: BTreeMap::new(),
            snapshots_taken: 0,
            clone: None,
            connections: Vec::new(),
        }
    }

    pub(crate) async fn live(
        mut self,
        durability: Durability,
        created: Rc<Cell<u64>>,
        phase: Rc<Cell<Phase>>,
    ) {
        let scene = Rc::clone(&self.model.scene);
        self.durability = durability;
        self.create().await;
        created.update(|count| count + 1);
        let pause_us_max = (8 * scene.scenario.duration / OPERATIONS).as_micros() as u64;
        loop {
            match phase.get() {
                Phase::Work(end) if scene.now() < end => self.step().await,
                Phase::Audit => return self.audit().await,
                _ => scene.reactor.sleep(RETRY_INTERVAL).await,
            }
            if self.rng.chance(1, 4) {
                scene.reactor.sleep(Duration::from_micros(self.rng.below(pause_us_max))).await;
            }
        }
    }

    pub(crate) fn count(&self, change: impl FnOnce(&mut Coverage)) {
        let mut coverage = self.coverage.get();
        change(&mut coverage);
        self.coverage.set(coverage);
    }

    pub(crate) fn note(&self, what: impl FnOnce() -> String) {
        self.model.scene.note(|| format!("{}: {}", self.name, what()));
    }

    pub(crate) fn violation(&self, what: &str) {
        self.model.violation(&format!("{}: {what}", self.name));
    }

    /// Records a failure, which is a violation in a run without faults.
    pub(crate) fn failure(&self, what: &str) {
        match self.model.scenario.has_faults() {
            true => self.note(|| what.to_owned()),
            false => self.violation(&format!("without a fault, {what}")),
        }
    }

    /// A running process, other than one that is to be avoided.
    pub(crate) fn draw_process(&mut self, except: Option<&Process>) -> Option<Rc<Process>> {
        let mut running = self.model.scene.running.borrow().clone();
        running.retain(|it| except.is_none_or(|except| except.id != it.id) && !it.is_closed.get());
        self.rng.shuffle(&mut running);
        running.pop()
    }

    async fn step(&mut self) {
        if self.connections.is_empty() {
            return self.reconnect().await;
        }
        match self.rng.below(42) {
            0..15 => self.change(Command::Write).await,
            15..17 => self.change(Command::Trim).await,
            17 => self.change(Command::WriteZeroes).await,
            18..25 => drop(self.execute(Operation::flush()).await),
            25..29 => self.read().await,
            29 | 30 => self.scan().await,
            31 | 32 => self.take_snapshot().await,
            33 => self.roll_back().await,
            34 => self.delete_snapshot().await,
            35 | 36 => self.check_snapshots().await,
            37 => self.connections.clear(),
            38 if self.writers == Writers::Many => self.add_connection().await,
            38 => self.replace_connection().await,
            39 | 40 => self.work_on_clone().await,
            _ => self.intrude().await,
        }
    }

    /// Mostly short and unaligned, and sometimes whole chunks.
    pub(crate) fn draw_range(&mut self) -> (usize, usize) {
        let size = self.disk.content.len() as u64;
        let (offset, length) = match self.rng.below(8) {
            0 => (self.rng.below(size) / CHUNK_BYTES * CHUNK_BYTES, CHUNK_BYTES),
            1 => (self.rng.below(size), 1 + self.rng.below(CHUNK_BYTES + CHUNK_BYTES / 2)),
            2..5 => (self.rng.below(size) / 4096 * 4096, 4096),
            _ => (self.rng.below(size), 1 + self.rng.below(3000)),
        };
        (offset as usize, length.min(size - offset) as usize)
    }

    async fn change(&mut self, command: Command) {
        let (offset, length) = self.draw_range();
        let mut operation = Operation::new(command, offset, length);
        let mut data = Bytes::from(vec![0; length]);
        if command == Command::Write {
            // A prime period makes misplaced bytes visible.
            let pattern: Vec<u8> = (0..251).map(|_| self.rng.next_u64() as u8).collect();
            data = Bytes::from(pattern.repeat(length.div_ceil(251))).slice(..length);
            operation.payload = data.clone();
        }
        if self.rng.chance(1, 6) {
            operation.request.flags = client::FLAG_FUA;
        }
        self.disk.change(Change { offset, data });
        if self.execute(operation).await.is_some() {
            self.count(|it| it.writes += 1);
        }
    }

    async fn read(&mut self) {
        let (offset, length) = self.draw_range();
        self.read_range(offset, length).await;
    }

    /// Reads sequentially, so that the node reads ahead, and sometimes changes the device meanwhile.
    async fn scan(&mut self) {
        let (size, length) =
            (self.disk.content.len(), pick(&mut self.rng, &[1000, 4096, 12_288]) as usize);
        let start = self.rng.below(size as u64) as usize;
        for offset in (start..size).step_by(length).take(SCAN_READS_MAX) {
            self.read_range(offset, length.min(size - offset)).await;
            if self.connections.is_empty() {
                return;
            }
            if self.rng.chance(1, 8) {
                self.change(Command::Write).await;
            }
        }
    }

    async fn read_range(&mut self, offset: usize, length: usize) {
        let Some(found) = self.execute(Operation::new(Command::Read, offset, length)).await else {
            return;
        };
        let expected = &self.disk.content[offset..][..length];
        if found != expected {
            self.violation(&format!(
                "a read at {offset} is wrong: {}",
                difference(&found, expected)
            ));
        }
    }

    /// Sends a request on any connection. `None` if it has failed or was abandoned.
    pub(crate) async fn execute(&mut self, operation: Operation) -> Option<Vec<u8>> {
        self.rng.shuffle(&mut self.connections);
        let mut nbd = self.connections.pop()?;
        let (process, request, is_flush) =
            (Rc::clone(&nbd.process), operation.request, operation.is_flush());
        let mut pending = Box::pin(async move { (nbd.execute(&operation).await, nbd) });
        let (result, nbd) = loop {
            if let Ok(done) = self.model.scene.reactor.timeout(SILENCE_TIME, &mut pending).await {
                break done;
            }
            if let Some(has_loss) = self.move_from(&process).await {
                self.check_fenced(has_loss && is_flush, pending);
                return None;
            }
        };
        self.model.scene.history.borrow_mut().responses += 1;
        match result {
            Ok(data) => {
                self.note(|| format!("{process}: {request:?}"));
                self.connections.push(nbd);
                if is_flush {
                    self.disk.flush();
                    self.count(|it| it.flushes += 1);
                    self.model.happen(Event::Response, process.id, None);
                }
                Some(data)
            }
            Err(error) => {
                self.failure(&format!("{process}: {request:?} fails: {error}"));
                self.connections.clear();
                None
            }
        }
    }

    /// Connects to another node without leaving the owner. That is refused, unless the owner is taken for dead.
    async fn intrude(&mut self) {
        let Some(nbd) = self.connections.pop() else { return };
        match self.move_from(&nbd.process).await {
            Some(_) => {
                self.failure("the device is taken from an owner that has a client");
                self.check_fenced(false, async { (Ok(Vec::new()), nbd) });
            }
            None => self.connections.push(nbd),
        }
    }

    /// If another node opens the device, the connections are replaced, and the result says whether writes were lost.
    async fn move_from(&mut self, owner: &Process) -> Option<bool> {
        let other = self.draw_process(Some(owner))?;
        let nbd = self.open(other).await?;
        self.count(|it| it.fencings += 1);
        Some(self.adopt(nbd).await)
    }

    /// A former owner acknowledges no flush of lost writes, and no flush at all that is sent after the takeover.
    fn check_fenced(
        &self,
        is_lost_flush: bool,
        pending: impl Future<Output = (Result<Vec<u8>, String>, Nbd)> + 'static,
    ) {
        let (model, name) = (Rc::clone(&self.model), self.name.clone());
        self.model.scene.spawn(async move {
            let checking = async {
                let (result, mut nbd) = pending.await;
                if result.is_ok()
                    && (is_lost_flush || nbd.execute(&Operation::flush()).await.is_ok())
                {
                    model.violation(&format!(
                        "{name}: the fenced {} acknowledges a flush",
                        nbd.process
                    ));
                }
            };
            let _ = model.scene.reactor.timeout(FENCED_TIME_MAX, checking).await;
        });
    }

    async fn open(&self, process: Rc<Process>) -> Option<Nbd> {
        let opened = Nbd::open(&self.model.scene, Rc::clone(&process), &self.name).await;
        self.note(|| format!("{process} is asked to open it: {:?}", opened.as_ref().map(drop)));
        opened.ok()
    }

    /// Tries one node.
    pub(crate) async fn reconnect(&mut self) {
        if let Some(process) = self.draw_process(None)
            && let Some(nbd) = self.open(process).await
        {
            self.adopt(nbd).await;
        } else {
            self.model.scene.reactor.sleep(RETRY_INTERVAL).await;
        }
    }

    /// Reads the whole device through a new connection, and goes on with that if it works. Returns whether writes were lost.
    async fn adopt(&mut self, mut nbd: Nbd) -> bool {
        self.connections.clear();
        let whole = Operation::new(Command::Read, 0, self.disk.content.len());
        let found = match nbd.execute(&whole).await {
            Ok(found) => found,
            Err(error) => {
                self.failure(&format!("{}: the first read fails: {error}", nbd.process));
                return false;
            }
        };
        let Some(has_loss) = self.disk.recover(&found) else {
            let difference = difference(&found, &self.disk.content);
            self.violation(&format!(
                "{} has no prefix of the writes that includes the flushed ones: {difference}",
                nbd.process
            ));
            return false;
        };
        self.note(|| format!("{} serves it; writes were lost: {has_loss}", nbd.process));
        self.count(|it| it.losses += u64::from(has_loss));
        self.connections.push(nbd);
        has_loss
    }

    /// Gives a connection up and writes on a new one. A write that the old one then delivers must not land.
    async fn replace_connection(&mut self) {
        self.change(Command::Write).await;
        let Some(stale) = self.connections.pop() else { return };
        // Without a pause, the new connection would join the old one.
        self.model.scene.reactor.sleep(SILENCE_TIME).await;
        let Some(nbd) = self.open(Rc::clone(&stale.process)).await else { return };
        self.adopt(nbd).await;
        if self.connections.is_empty() {
            return;
        }
        self.change(Command::Write).await;
        if self.connections.is_empty() {
            return;
        }
        // The model never has this trim, so any later read would find it.
        let _ = stale.send(&Operation::new(Command::Trim, 0, self.disk.content.len())).await;
        self.model.scene.reactor.sleep(RETRY_INTERVAL).await;
        self.read().await;
    }

    /// The node may have lost the device and opened it again meanwhile. A flush on the old connection rules that out.
    async fn add_connection(&mut self) {
        let [first] = &self.connections[..] else { return };
        let process = Rc::clone(&first.process);
        if let Some(nbd) = self.open(process).await
            && self.execute(Operation::flush()).await.is_some()
        {
            self.connections.push(nbd);
        }
    }
}
