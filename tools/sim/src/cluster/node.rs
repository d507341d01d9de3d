//! The nodes of a cluster run. A machine keeps its name and cache device; each start is a new process on a new host,
//! assembled from the code that ships.

use std::cell::Cell;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use nilas_base::Glob;
use nilas_block::Blocks;
use nilas_block::nbd::NbdServer;
use nilas_cache::cluster::{Cluster, ClusterSettings, MemberStatus};
use nilas_shards::{ClockSkew, DiskCondition, LinkCondition, SimulatedHost};
use nilas_wal::Wal;
use nilas_write_back::WriteBack;

use super::scenario::Scenario;
use super::timeline::{NEVER, ProcessId};
use super::{OUTSIDE_IP, Run, Scene};
use crate::client::answer::Answer;
use crate::client::{Ask, Connection, Pace};
use crate::device::Device;
use crate::node::{self, NodeShape, ORIGIN_ID, Placement, SimulatedNode, draw_calls_max};
use crate::scenario::pick;
use crate::watch::When;

/// The default of `cluster.peer_timeout`.
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_millis(500);
const S3_PORT: u16 = 9000;
const PEER_PORT: u16 = 9100;
/// The seeds are the longest running nodes, as a DNS name would list a few.
const SEEDS_MAX: usize = 5;
/// How long a client waits for a node that has lost its power since it was chosen.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(1);
/// In parts per million.
const DRIFT_MAX: u64 = 200;

/// One direction between two addresses, with its latency.
pub(crate) type Route = (IpAddr, IpAddr, Duration);

/// What outlives a process.
pub(crate) struct Machine {
    ip: IpAddr,
    skew: ClockSkew,
    shape: NodeShape,
    weight: u64,
    device: Option<Device>,
    /// To each machine. They are independent, so a detour through a third node may be the faster way.
    latencies: Vec<Duration>,
}

/// One run of a node.
pub(crate) struct Process {
    pub id: ProcessId,
    pub machine: usize,
    pub host: SimulatedHost,
    pub node: SimulatedNode,
    /// Unused by a standalone node.
    pub cluster: Cluster,
    pub write_back: Option<WriteBack>,
    pub blocks: Option<Blocks>,
    pub nbd: Option<NbdServer>,
    pub wal: Option<Wal>,
    incarnation: String,
    shape: NodeShape,
    /// Whether it takes no more clients, because it is shutting down or has ended.
    pub is_closed: Cell<bool>,
    /// Requests and purges that clients wait for.
    pub requests: Cell<usize>,
}

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// Its kernel closes its connections.
    Killed,
    /// Its peers hear nothing, and its cache device loses what was not synced.
    PowerCut,
}

impl Process {
    pub(crate) fn name(&self) -> &str {
        &self.cluster.settings.name
    }

    pub(crate) fn s3_address(&self) -> SocketAddr {
        SocketAddr::new(self.host.ip(), S3_PORT)
    }

    /// Whether another node's record is of this process, and not of an earlier one with its name.
    pub(crate) fn is_member(&self, member: &MemberStatus) -> bool {
        member.incarnation == self.incarnation
    }

    pub(crate) fn has_ended(&self, scene: &Scene) -> bool {
        scene.history.borrow().timeline.ended_at(self.id) != NEVER
    }

    /// Sends one request on a connection of its own. A body that is shorter than announced is cut off.
    pub(crate) async fn request(
        &self,
        scene: &Scene,
        ask: &Ask,
        body: Option<Bytes>,
    ) -> Option<Answer> {
        let exchange = async {
            let connecting = Connection::open_to(&scene.reactor, self.s3_address());
            let connection = scene.reactor.timeout(CONNECT_TIME_MAX, connecting).await;
            // Its successor may have accepted the connection.
            let mut connection = connection.ok()?.ok().filter(|_| !self.has_ended(scene))?;
            connection.mark = scene.scenario.client_mark;
            connection.send_head(ask).await.ok()?;
            if let Some(body) = body {
                let is_whole = body.len() as u64 == ask.body_bytes;
                // A node that refuses the write may close early, and its response says why.
                let _ = connection.send(body).await;
                is_whole.then_some(())?;
            }
            connection.answer(ask.method, Pace::FAST).await
        };
        self.requests.update(|requests| requests + 1);
        let answer = exchange.await;
        self.requests.update(|requests| requests - 1);
        answer
    }

    pub(crate) fn has_device(&self) -> bool {
        self.shape.device.is_some()
    }

    pub(crate) fn check_memory(&self) -> Result<(), String> {
        let NodeShape { budget, geometry, .. } = &self.shape;
        let mut shards = self.node.watches.iter();
        shards
            .find_map(|look| look(When::Running).over_budget(budget, geometry))
            .map_or(Ok(()), Err)
    }

    /// No write, flight, lease or call is left. Tasks are not counted: idle peer connections have some.
    pub(crate) fn check_idle(&self) -> Result<(), String> {
        let open_writes = self.cluster.status().open_writes;
        let mut shards = self.node.watches.iter();
        let left = shards.find_map(|look| look(When::AtEnd).left_over(usize::MAX));
        let left = left.or_else(|| (open_writes > 0).then(|| format!("{open_writes} open writes")));
        left.map_or(Ok(()), |left| Err(format!("it is left with {left}")))
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({:?})", self.name(), self.id)
    }
}

impl Run {
    pub(super) fn set_up_machines(&mut self) {
        for number in 0..self.scene.scenario.nodes {
            let shape = self.scene.scenario.draw_shape(&mut self.rng);
            let blocks = (shape.shards, shape.geometry.block_bytes);
            let device = shape.device.map(|size| Device::lay_out(&self.world, blocks, size));
            let weight = pick(&mut self.rng, &[0, 1, 1, 1, 2, 2, 4, 4]);
            let Scenario { nodes, latency_us_max, .. } = self.scene.scenario;
            let latencies =
                (0..nodes).map(|_| Duration::from_micros(self.rng.below(latency_us_max))).collect();
            let (ip, skew) = (OUTSIDE_IP, ClockSkew::default());
            self.scene.note(|| format!("node-{number}: weight {weight}, {shape:?}"));
            self.machines.push(Machine { ip, skew, shape, weight, device, latencies });
            self.move_machine(number, number);
        }
    }

    /// Gives a stopped machine an address that none has had, and another clock.
    pub(super) fn move_machine(&mut self, machine: usize, address_number: usize) {
        let offset_ms_max = self.scene.scenario.wall_offset_ms_max;
        let mut around_zero = |most: u64| self.rng.below(2 * most + 1) as i64 - most as i64;
        let (wall_offset_ms, drift) = (around_zero(offset_ms_max), around_zero(DRIFT_MAX));
        let moved = &mut self.machines[machine];
        moved.skew = ClockSkew { wall_offset_ms, drift: drift as i16 };
        moved.ip = Ipv4Addr::from_bits(0x0A00_0001 + address_number as u32).into();
        for other in 0..self.machines.len() {
            for (from, to, latency) in [self.route(machine, other), self.route(other, machine)] {
                self.world.set_link(from, to, LinkCondition { latency, is_cut: false });
            }
        }
    }

    pub(crate) fn route(&self, from: usize, to: usize) -> Route {
        (self.machines[from].ip, self.machines[to].ip, self.machines[from].latencies[to])
    }

    /// The process that runs on a machine.
    pub(crate) fn process_on(&self, machine: usize) -> Option<Rc<Process>> {
        self.scene.running.borrow().iter().find(|process| process.machine == machine).cloned()
    }

    pub(crate) fn start_process(&mut self, number: usize) {
        let (scene, machine) = (&self.scene, &mut self.machines[number]);
        let host = self.world.add_host(machine.ip, machine.skew);
        machine.shape.seed = self.rng.next_u64();
        let write_back = self.backend.open_store(number, &mut machine.shape);
        let shape = machine.shape;
        let blocks = write_back.as_ref().zip(self.backend.block_settings());
        let blocks = blocks.map(|(it, settings)| Blocks::new(settings, it.durable(), shape.shards));
        let nbd = blocks.clone().map(|blocks| NbdServer::new(blocks, None, false));
        let wal = write_back.as_ref().zip(self.backend.wal_entry());
        let wal = wal.map(|(it, entry)| Wal::new(vec![entry], it.durable(), shape.shards));
        let mut config = node::config(&shape);
        config.cache.immutable_globs = vec![Glob::new(scene.scenario.immutable_glob)];
        self.backend.configure(&mut config);
        let settings = ClusterSettings {
            name: format!("node-{number}"),
            advertise: SocketAddr::new(machine.ip, PEER_PORT),
            weight: machine.weight,
            peer_timeout: PEER_TIMEOUT,
            request_timeout: config.origin.first_byte_timeout,
            warm_window: scene.scenario.warm_window,
            events_kept_max: scene.scenario.events_kept_max,
        };
        let cluster = Cluster::new(settings, ORIGIN_ID, host.clock(), None, self.rng.next_u64())
            .with_zone(scene.scenario.zone_of(number).as_deref());
        let placement = Placement {
            config,
            address: SocketAddr::new(machine.ip, S3_PORT),
            host: Some(&host),
            cluster: Some(&cluster).filter(|_| !scene.scenario.is_standalone),
            write_back: write_back.as_ref(),
            blocks: blocks.as_ref(),
            nbd: nbd.as_ref(),
            wal: wal.as_ref(),
            calls_max: draw_calls_max(shape.seed),
            front: Some(&scene.reactor).filter(|_| node::reads_over_http(shape.seed)),
        };
        let (node, queue) =
            node::assemble_at(&self.world, &shape, machine.device.as_ref(), &placement);
        let id = scene.history.borrow_mut().timeline.start_process(scene.now());
        Rc::clone(&self.backend).serve(id, queue);
        scene.used_devices.borrow_mut().extend(machine.device.as_ref().map(|_| number));
        let incarnation = cluster.status().members.remove(0).incarnation;
        let (is_closed, requests) = Default::default();
        let process = Process {
            id,
            machine: number,
            host,
            node,
            cluster,
            write_back,
            blocks,
            nbd,
            wal,
            incarnation,
            shape,
            is_closed,
            requests,
        };
        scene.note(|| format!("{process} starts on {}", process.host.ip()));
        scene.running.borrow_mut().push(Rc::new(process));
        self.publish_seeds();
    }

    /// Disconnects the NBD clients of a stopping process once its S3 clients are done. Returns whether all have gone.
    pub(super) fn dismiss_clients(&self, process: &Process) -> bool {
        if process.requests.get() > 0 {
            return false;
        }
        let Some(nbd) = &process.nbd else { return true };
        // A drain would close them too, but its Tokio channel wakes a shard's tasks in an order that no seed determines.
        if nbd.connections() > 0 {
            self.world.reset_connections(OUTSIDE_IP, process.host.ip());
            return false;
        }
        nbd.drain();
        true
    }

    pub(crate) fn end_process(&self, process: &Process, end: End) {
        let scene = &self.scene;
        scene.note(|| format!("{process} ends: {end:?}"));
        process.is_closed.set(true);
        scene.running.borrow_mut().retain(|other| other.id != process.id);
        scene.history.borrow_mut().timeline.lives[process.id.0].end = scene.now();
        if end == End::Killed {
            self.world.kill_host(&process.host);
        } else {
            self.world.power_off_host(&process.host);
            // Its clients give up at once, so that they go on to test the other nodes.
            self.world.reset_connections(OUTSIDE_IP, process.host.ip());
            let device = self.machines[process.machine].device.as_ref();
            device.inspect(|device| self.world.crash_disk(&device.file));
        }
        self.backend.close_store(&self.world, process.machine, end);
    }

    /// Sets how the cache device of a machine behaves.
    pub(super) fn set_device(&self, machine: usize, condition: DiskCondition) {
        let device = self.machines[machine].device.as_ref();
        device.inspect(|device| self.world.set_disk(&device.file, condition));
    }

    /// Gives every node the current seeds.
    pub(crate) fn publish_seeds(&self) {
        let running = self.scene.running.borrow();
        let seeds = running.iter().take(SEEDS_MAX).map(|it| it.cluster.settings.advertise);
        let seeds: Vec<SocketAddr> = seeds.collect();
        running.iter().for_each(|process| process.cluster.set_seeds(seeds.clone()));
    }
}
