//! The clients of a run of fleet operations: a writer of objects, Postgres, and a virtual machine on a device. They use
//! any member without a defect, as behind a load balancer, and report each error that no exemption covers.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use nilas_base::{Monotonic, Rng};
use nilas_block::Writers;
use nilas_net::nbd::Command;

use super::exemptions::Exemption;
use super::plan::{Choice, Plan};
use crate::cluster::node::Process;
use crate::cluster::timeline::{NEVER, ProcessId};
use crate::cluster::{FINISH_TIME_MAX, Run};
use crate::write_back::block::connection::{Nbd, Operation};
use crate::write_back::client::Client;
use crate::write_back::history::{Content, Role};
use crate::write_back::scenario::{CHUNK_BYTES, INLINE_BYTES_MAX};
use crate::write_back::wal::database::Database;
use crate::write_back::{Model, Simulation, wal};

const PAUSE: Duration = Duration::from_secs(2);
/// The objects that a step writes before its action.
const BACKLOG_OBJECTS: usize = 8;
/// The lengths of those that are to fill small stores. Five of them do.
const FILLING_BYTES: Range<u64> = 96 * CHUNK_BYTES..128 * CHUNK_BYTES;
const DEVICE: &str = "disk";
const DEVICE_BYTES: u64 = 1 << 20;
/// The virtual machine appends records of this length.
const RECORD_BYTES: usize = 64;
/// How long it waits for a reply before it connects again. A node gives up after 60 s.
const SILENCE_TIME_MAX: Duration = Duration::from_secs(70);

/// See the module.
pub(crate) struct Clients {
    model: Rc<Model>,
    plan: Plan,
    rng: RefCell<Rng>,
    database: Option<Rc<Database>>,
    /// The member with a defect.
    pub avoided: Cell<Option<ProcessId>>,
    /// Requests that began before this time may fail.
    excused_until: Cell<Monotonic>,
    /// The device's acknowledged records.
    records: Cell<usize>,
    has_ended: Cell<bool>,
}

impl Clients {
    pub(in crate::write_back) fn new(simulation: &mut Simulation, plan: &Plan) -> Rc<Clients> {
        Rc::new(Clients {
            model: Rc::clone(&simulation.model),
            plan: plan.clone(),
            rng: RefCell::new(Rng::from_seed(simulation.run.rng.next_u64())),
            database: plan.stream.map(|_| wal::start_database(simulation)),
            avoided: Cell::new(None),
            excused_until: Cell::new(NEVER),
            records: Cell::new(0),
            has_ended: Cell::new(false),
        })
    }

    /// Returns once each client has had a write acknowledged.
    pub(crate) fn start(self: &Rc<Self>, run: &mut Run) -> Result<(), String> {
        let scene = &self.model.scene;
        if self.plan.has_policy {
            scene.spawn(Rc::clone(self).write_objects());
        }
        if let Some(choice) = self.plan.device {
            scene.spawn(Rc::clone(self).use_device(choice));
        }
        let has_progressed = self.watch_progress();
        run.wait_until(FINISH_TIME_MAX, |_| has_progressed())
    }

    pub(crate) fn stop(&self) {
        self.has_ended.set(true);
    }

    /// Lets requests fail from now on, if there is a reason.
    pub(crate) fn excuse(&self, exemption: Option<Exemption>) {
        if let Some(exemption) = exemption {
            self.model.scene.note(|| format!("errors are excused: {exemption:?}"));
            self.excused_until.set(NEVER);
        }
    }

    pub(crate) fn end_excuse(&self) {
        self.excused_until.update(|until| until.min(self.model.scene.now()));
    }

    fn report_error(&self, started: Monotonic, what: &str) {
        if started > self.excused_until.get() {
            self.model.violation(&format!("a client gets an error: {what}"));
        }
    }

    /// Commits a transaction. The result says whether that and a further write to the device were acknowledged.
    pub(crate) fn watch_progress(&self) -> impl Fn() -> Result<(), String> {
        self.database.iter().for_each(|database| database.append(100));
        let records = self.records.get();
        move || {
            if self.database.as_ref().is_some_and(|database| !database.is_acknowledged()) {
                return Err("a commit still waits".to_owned());
            }
            if self.plan.device.is_some() && self.records.get() == records {
                return Err("the device takes no writes".to_owned());
            }
            Ok(())
        }
    }

    /// Waits until the archive has all acknowledged WAL.
    pub(crate) fn check_archive(&self, run: &Run) -> Result<(), String> {
        self.database.as_ref().map_or(Ok(()), |database| wal::await_archive(run, database))
    }

    /// A running member without a defect.
    pub(crate) fn draw_process(&self) -> Option<Rc<Process>> {
        let mut running = self.model.scene.running.borrow().clone();
        running.retain(|it| {
            !it.is_closed.get()
                && Some(it.id) != self.avoided.get()
                && it.cluster.is_ready()
                && it.write_back.as_ref().is_some_and(|node| node.unready_reason().is_none())
        });
        self.rng.borrow_mut().shuffle(&mut running);
        running.pop()
    }

    fn client(&self) -> Client {
        Client::new(&self.model, Rng::from_seed(self.rng.borrow_mut().next_u64()))
    }

    /// Writes a new key, so that no later version can hide its loss.
    async fn put(&self, lengths: Range<u64>) {
        let (started, mut client) = (self.model.scene.now(), self.client());
        let Some(process) = self.draw_process() else {
            return self.report_error(started, "no member is ready");
        };
        let key = self.model.history.borrow().keys.len();
        self.model.history.borrow_mut().add_key(format!("w/new/{key}"), Role::Mutable);
        let length = lengths.start + client.rng.below(lengths.end - lengths.start);
        let content = Content::new(client.draw_bytes(length), Vec::new());
        if !client.through(process.id).put(key, content).await {
            self.report_error(started, &format!("a PUT of key {key} through {process} fails"));
        }
    }

    /// Writes the objects that a step puts at risk.
    pub(crate) async fn write_backlog(self: Rc<Self>) {
        for _ in 0..BACKLOG_OBJECTS * usize::from(self.plan.has_policy) {
            if self.plan.has_small_zones {
                self.put(FILLING_BYTES).await;
                // The stores report their room every second.
                self.model.scene.reactor.sleep(PAUSE / 2).await;
            } else {
                self.put(INLINE_BYTES_MAX..6 * CHUNK_BYTES).await;
            }
        }
    }

    async fn write_objects(self: Rc<Self>) {
        while !self.has_ended.get() {
            self.put(0..2 * INLINE_BYTES_MAX).await;
            self.model.scene.reactor.sleep(PAUSE).await;
        }
    }

    async fn use_device(self: Rc<Self>, choice: Choice) {
        let scene = &self.model.scene;
        while !self.create_device(choice).await {
            scene.reactor.sleep(PAUSE).await;
        }
        while !self.has_ended.get() {
            if let Some(process) = self.draw_process()
                && let Ok(mut nbd) = Nbd::open(scene, process, DEVICE).await
            {
                self.append_records(&mut nbd).await;
            }
            scene.reactor.sleep(PAUSE / 4).await;
        }
    }

    async fn create_device(&self, choice: Choice) -> bool {
        let Some(blocks) = self.draw_process().and_then(|it| it.blocks.clone()) else {
            return false;
        };
        blocks.create(DEVICE, DEVICE_BYTES, choice, Writers::One).await.is_ok()
    }

    /// Checks the acknowledged records, and appends more until the connection ends.
    async fn append_records(&self, nbd: &mut Nbd) -> Option<()> {
        let expected: Vec<u8> = (0..self.records.get()).flat_map(record).collect();
        let read = Operation::new(Command::Read, 0, expected.len() + RECORD_BYTES);
        if !self.execute(nbd, &read).await?.starts_with(&expected) {
            self.model.violation("the device has lost acknowledged writes");
        }
        while !self.has_ended.get() {
            let number = self.records.get();
            let mut write = Operation::new(Command::Write, number * RECORD_BYTES, RECORD_BYTES);
            write.payload = Bytes::from(record(number));
            self.execute(nbd, &write).await?;
            self.records.set(number + 1);
            self.model.scene.reactor.sleep(PAUSE / 2).await;
        }
        Some(())
    }

    /// Like QEMU, it repeats a request whose connection has ended, but hands an error reply to its file system.
    async fn execute(&self, nbd: &mut Nbd, operation: &Operation) -> Option<Vec<u8>> {
        let (scene, started) = (&self.model.scene, self.model.scene.now());
        let result = scene.reactor.timeout(SILENCE_TIME_MAX, nbd.execute(operation)).await.ok()?;
        if let Some(error) = result.as_ref().err().filter(|error| error.starts_with("error ")) {
            self.report_error(started, &format!("the device on {} reports {error}", nbd.process));
        }
        result.ok()
    }
}

fn record(number: usize) -> Vec<u8> {
    (number as u64 + 1).to_le_bytes().repeat(RECORD_BYTES / 8)
}
