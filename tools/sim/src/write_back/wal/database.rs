//! The model of a database system: its timelines, what has been acknowledged on each, and its two servers.
//! The standby always has all of the primary's WAL, and no WAL is ever removed.

use std::cell::{Cell, RefCell};
use std::net::{IpAddr, Ipv4Addr};
use std::rc::Rc;

use nilas_base::Rng;
use nilas_ec::Durability;
use nilas_wal::name::Lsn;
use tokio::sync::Notify;

use super::Coverage;
use crate::scenario::pick;
use crate::write_back::Model;

pub(crate) const SERVER_IPS: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 168, 1, 1)), IpAddr::V4(Ipv4Addr::new(192, 168, 1, 2))];
pub(super) const SEGMENT_BYTES: u64 = 1 << 20;
/// The position of the first byte.
pub(super) const START: Lsn = Lsn(SEGMENT_BYTES);

pub(super) struct Timeline {
    /// Where it leaves its parent.
    pub fork: Lsn,
    /// From [`START`] on, with that of its ancestors.
    wal: Vec<u8>,
    /// The highest position that a node has reported as flushed.
    pub acknowledged: Lsn,
}

impl Timeline {
    pub(crate) fn end(&self) -> Lsn {
        START.after(self.wal.len() as u64)
    }

    /// The WAL from a position on.
    pub(crate) fn since(&self, at: Lsn) -> &[u8] {
        self.wal.get(at.since(START) as usize..).unwrap_or_default()
    }
}

#[derive(Default)]
pub(super) struct ServerState {
    /// The faults that keep it down.
    pub outages: Cell<usize>,
    /// Rises at each restart, which ends all its connections.
    pub generation: Cell<u64>,
    /// The position of the stream's slot, if that exists.
    pub slot: Cell<Option<Lsn>>,
    pub is_slot_active: Cell<bool>,
}

/// See the module.
pub(crate) struct Database {
    pub(super) model: Rc<Model>,
    /// Timeline 1 first.
    pub(super) timelines: RefCell<Vec<Timeline>>,
    pub(super) servers: [ServerState; 2],
    pub(super) primary: Cell<usize>,
    /// `wal_sender_timeout`; zero for none.
    pub(super) sender_timeout_ms: u64,
    /// Wakes the senders after any change.
    pub(super) changed: Notify,
    pub(super) coverage: RefCell<Coverage>,
    rng: RefCell<Rng>,
}

impl Database {
    pub(super) fn new(model: &Rc<Model>, rng: &mut Rng) -> Rc<Database> {
        // Only a `quorum` stream sets a timeout of its own.
        let longest = if model.scenario.wal == Some(Some(Durability::Quorum)) { 0 } else { 60_000 };
        let first = Timeline { fork: START, wal: Vec::new(), acknowledged: Lsn(0) };
        Rc::new(Database {
            model: Rc::clone(model),
            timelines: RefCell::new(vec![first]),
            servers: Default::default(),
            primary: Cell::new(rng.below(2) as usize),
            sender_timeout_ms: pick(rng, &[5000, 60_000, longest]),
            changed: Notify::new(),
            coverage: RefCell::default(),
            rng: RefCell::new(Rng::from_seed(rng.next_u64())),
        })
    }

    /// The current timeline and its end.
    pub(super) fn position(&self) -> (usize, Lsn) {
        let timelines = self.timelines.borrow();
        (timelines.len(), timelines[timelines.len() - 1].end())
    }

    pub(crate) fn append(&self, bytes: u64) {
        let (mut timelines, mut rng) = (self.timelines.borrow_mut(), self.rng.borrow_mut());
        let wal = &mut timelines.last_mut().expect("there is a timeline").wal;
        let length = wal.len() + bytes as usize;
        while wal.len() < length {
            wal.extend_from_slice(&rng.next_u64().to_le_bytes());
        }
        wal.truncate(length);
        self.changed.notify_waiters();
    }

    /// Whether no commit waits.
    pub(crate) fn is_acknowledged(&self) -> bool {
        self.timelines.borrow().last().is_some_and(|it| it.acknowledged >= it.end())
    }

    /// Returns whether a report has acknowledged more WAL.
    pub(super) fn acknowledge(&self, timeline: usize, flushed: Lsn) -> bool {
        let acknowledged = &mut self.timelines.borrow_mut()[timeline - 1].acknowledged;
        let is_new = flushed > *acknowledged;
        if is_new {
            *acknowledged = flushed;
            self.coverage.borrow_mut().acknowledgements += 1;
            self.model.scene.history.borrow_mut().responses += 1;
            self.model.scene.note(|| format!("{flushed} on timeline {timeline} is acknowledged"));
        }
        is_new
    }

    /// The history file of a timeline.
    pub(super) fn history(&self, timeline: usize) -> String {
        let timelines = self.timelines.borrow();
        (1..timeline).map(|it| format!("{it}\t{}\tpromoted\n", timelines[it].fork)).collect()
    }

    /// Promotes the standby. If it `lags`, the end of the old timeline can never be received again.
    pub(crate) fn fail_over(&self, lags: bool) {
        let mut timelines = self.timelines.borrow_mut();
        let old = timelines.last().expect("there is a timeline");
        // A timeline has at least one byte, as a real one has its first record.
        let lag = if lags { self.rng.borrow_mut().below(old.end().since(old.fork)) } else { 0 };
        let fork = Lsn(old.end().0 - lag);
        let wal = old.wal[..fork.since(START) as usize].to_vec();
        timelines.push(Timeline { fork, wal, acknowledged: Lsn(0) });
        self.model.scene.note(|| format!("timeline {} forks at {fork}", timelines.len()));
        drop(timelines);
        self.append(8);
        self.primary.update(|primary| 1 - primary);
        self.coverage.borrow_mut().failovers += 1;
        (0..SERVER_IPS.len()).for_each(|server| self.end_connections(server));
    }

    /// The server is down until [`Database::start`].
    pub(crate) fn stop(&self, server: usize) {
        self.model.scene.note(|| format!("server {server} stops"));
        self.servers[server].outages.update(|count| count + 1);
        self.end_connections(server);
    }

    pub(crate) fn start(&self, server: usize) {
        self.model.scene.note(|| format!("server {server} starts"));
        self.servers[server].outages.update(|count| count - 1);
    }

    fn end_connections(&self, server: usize) {
        self.servers[server].generation.update(|generation| generation + 1);
        self.changed.notify_waiters();
    }
}
