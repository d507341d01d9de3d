//! The clients of a cluster run. They read, write and purge through any ready node. All of them work in bursts that
//! start together, so that requests race, and each reads what it has just written through another node.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nilas_base::{ByteRange, Monotonic, Rng};
use nilas_cache::object::purge_log::{Purge, PurgeScope};
use nilas_origin::SigningKey;

use super::Scene;
use super::history::{Purged, WRITE_HEADER};
use super::judge::{Judge, Read};
use super::node::Process;
use super::timeline::{NEVER, Period};
use crate::client::Ask;
use crate::client::answer::Answer;
use crate::history::{VersionId, WriteId};
use crate::key::{BUCKET, KeyId, Nature};
use crate::scenario::happens;
use crate::workload::draw_range;

/// The longest that a request may take while its node is not paused: a few peer timeouts, and the origin's delays.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(8);
/// The same with an origin that fails, whose requests are repeated.
const REQUEST_TIME_WITH_RETRIES_MAX: Duration = Duration::from_secs(30);
/// How long after a write its node is asked which members have acknowledged its end.
const WITNESS_DELAY: Duration = Duration::from_millis(100);
/// Extra reads that race with a purge, or follow a write during a fault.
const SIDE_READS: usize = 2;
/// Nodes through which each key is read at the end.
const FINAL_READERS_MAX: usize = 8;

/// One client.
pub(super) struct Client {
    pub scene: Rc<Scene>,
    pub rng: Rng,
}

/// Works until `end`.
pub(super) async fn client(scene: Rc<Scene>, rng: Rng, end: Monotonic) {
    let mut client = Client { scene: Rc::clone(&scene), rng };
    while scene.now() < end {
        for _ in 0..=client.rng.below(4) {
            client.step().await;
            let pause_us = client.rng.below(scene.scenario.origin_delay_us_max);
            scene.reactor.sleep(Duration::from_micros(pause_us)).await;
        }
        scene.reactor.sleep_until(scene.scenario.next_burst(scene.now()).min(end)).await;
    }
}

/// Reads every key through every node, or through some of a large cluster.
pub(super) async fn read_everything(scene: Rc<Scene>, mut rng: Rng) {
    let mut nodes = scene.running.borrow().clone();
    rng.shuffle(&mut nodes);
    let keys = scene.history.borrow().keys.len();
    for node in nodes.into_iter().take(FINAL_READERS_MAX) {
        let client = Client { scene: Rc::clone(&scene), rng: Rng::from_seed(rng.next_u64()) };
        scene.spawn(async move {
            for key in 0..keys {
                client.read(&node, KeyId(key), client.ask("GET", KeyId(key))).await;
            }
        });
    }
}

/// Reads all keys at once through one node.
pub(super) fn read_at_once(scene: &Rc<Scene>, node: &Rc<Process>) {
    for key in (0..scene.history.borrow().keys.len()).map(KeyId) {
        let client = Client { scene: Rc::clone(scene), rng: Rng::from_seed(0) };
        let node = Rc::clone(node);
        scene.spawn(async move { client.read(&node, key, client.ask("GET", key)).await });
    }
}

impl Client {
    async fn step(&mut self) {
        let scene = Rc::clone(&self.scene);
        let key = KeyId(self.rng.below(scene.history.borrow().keys.len() as u64) as usize);
        let Some(node) = self.draw_node() else { return };
        if happens(&mut self.rng, scene.scenario.purge_one_in) {
            self.purge(&node, key).await;
        } else if self.rng.chance(1, scene.scenario.write_one_in) {
            self.write(&node, key).await;
        }
        let Some(node) = self.draw_node() else { return };
        let ask = self.draw_read(key);
        self.read(&node, key, ask).await;
    }

    /// As a load balancer does. It needs a while to notice that a node is paused.
    pub(super) fn draw_node(&mut self) -> Option<Rc<Process>> {
        let takes_paused = self.rng.chance(1, 8);
        let running = self.scene.running.borrow();
        let is_ready = |node: &&Rc<Process>| {
            (self.scene.scenario.is_standalone || node.cluster.is_ready())
                && !node.is_closed.get()
                && (takes_paused || !node.host.is_paused())
        };
        let ready: Vec<&Rc<Process>> = running.iter().filter(is_ready).collect();
        ready.get(self.rng.below(ready.len().max(1) as u64) as usize).map(|it| Rc::clone(it))
    }

    pub(super) fn ask(&self, method: &'static str, key: KeyId) -> Ask {
        Ask::new(method, self.scene.history.borrow().keys[key.0].path())
    }

    pub(super) fn draw_read(&mut self, key: KeyId) -> Ask {
        let kind = self.rng.below(6);
        let mut ask = self.ask(if kind == 0 { "HEAD" } else { "GET" }, key);
        if kind > 2 {
            let history = self.scene.history.borrow();
            let length = history.current(key).1.map_or(0, |version| history.length(version));
            ask = ask.header("range", draw_range(&mut self.rng, length, 2048));
        }
        if self.rng.chance(1, 8) {
            ask = ask.header("x-amz-checksum-mode", "ENABLED");
        }
        ask
    }

    async fn read(&self, node: &Process, key: KeyId, ask: Ask) {
        let (period, answer) = self.request(node, &ask, None).await;
        let Some(answer) = answer else { return };
        let range = ask.headers.iter().find(|(name, _)| *name == "range");
        let read = Read { key, range: range.map(|(_, it)| it.clone()), node: node.id, period };
        let mut history = self.scene.history.borrow_mut();
        history.responses += 1;
        let judge = Judge { scenario: &self.scene.scenario, history: &history };
        if let Err(wrong) = judge.check(&read, &answer) {
            history.violation(&format!("{}: {wrong}", describe(node, &ask, period, Some(&answer))));
        }
    }

    /// Sends one request on a connection of its own. Only a node that has ended may leave it unanswered.
    pub(super) async fn request(
        &self,
        node: &Process,
        ask: &Ask,
        body: Option<VersionId>,
    ) -> (Period, Option<Answer>) {
        let (scene, start) = (&self.scene, self.scene.now());
        let whole = ByteRange::new(0, ask.body_bytes);
        let body = body.map(|version| scene.history.borrow().bytes(version, whole));
        let answer = node.request(scene, ask, body).await;
        let period = Period { start, end: scene.now() };
        let described = || describe(node, ask, period, answer.as_ref());
        scene.note(described);
        let paused = scene.history.borrow().timeline.paused_time(node.id, period);
        let limit = match scene.scenario.lost_one_in {
            Some(_) => REQUEST_TIME_WITH_RETRIES_MAX,
            None => REQUEST_TIME_MAX,
        };
        if period.end.since(start) > limit + paused {
            scene.history.borrow_mut().violation(&format!("{}: it took too long", described()));
        } else if answer.is_none() && !node.has_ended(scene) {
            scene.history.borrow_mut().violation(&format!("{}: it got no response", described()));
        }
        (period, answer)
    }

    /// A new version, the current one again with new metadata, or a delete.
    pub(super) fn draw_content(&mut self, key: KeyId) -> Option<VersionId> {
        let mut history = self.scene.history.borrow_mut();
        match (self.rng.below(6), history.current(key).1) {
            (0, _) => None,
            (1, Some(current)) if history.version(current).generation == 0 => {
                history.version(current).is_rewritten = true;
                Some(current)
            }
            _ => Some(history.draw_version(&self.scene.scenario, &mut self.rng)),
        }
    }

    fn bypass(&mut self, key: KeyId) {
        let mut history = self.scene.history.borrow_mut();
        let version = history.draw_version(&self.scene.scenario, &mut self.rng);
        history.bypass(key, Some(version), self.scene.now());
        let write = history.current(key).0;
        drop(history);
        self.scene.note(|| format!("write {} to {key:?} bypasses the cluster", write.0));
    }

    async fn write(&mut self, node: &Rc<Process>, key: KeyId) {
        let scene = Rc::clone(&self.scene);
        let is_mutable = scene.history.borrow().keys[key.0].nature == Nature::Mutable;
        if is_mutable && happens(&mut self.rng, scene.scenario.bypass_one_in) {
            return self.bypass(key);
        }
        let Some((id, period)) = self.send_write(node, key, None).await else { return };
        if !scene.history.borrow().timeline.is_settled(period) {
            scene.spawn(note_witnesses(Rc::clone(&scene), Rc::clone(node), id));
            // A node that has heard of the write may now take the old mapping from one that has not.
            self.spawn_reads(key, WITNESS_DELAY);
        }
    }

    /// Writes through a node, and checks the response. `None` if there was none.
    pub(super) async fn send_write(
        &mut self,
        node: &Process,
        key: KeyId,
        credentials: Option<Arc<SigningKey>>,
    ) -> Option<(WriteId, Period)> {
        let scene = Rc::clone(&self.scene);
        let version = self.draw_content(key);
        let id = scene.history.borrow_mut().begin_write(key, version, Some(node.id), scene.now());
        let method = if version.is_some() { "PUT" } else { "DELETE" };
        let mut ask = self.ask(method, key).header(WRITE_HEADER, id.0.to_string());
        ask.credentials = credentials;
        ask.body_bytes = version.map_or(0, |version| scene.history.borrow().length(version));
        let (period, answer) = self.request(node, &ask, version).await;
        let mut history = scene.history.borrow_mut();
        let write = &mut history.writes[id.0];
        (write.period, write.is_answered) = (period, answer.is_some());
        let answer = answer?;
        let is_right = match answer.head.status {
            200 | 204 => write.committed != NEVER,
            500..=599 => scene.scenario.lost_one_in.is_some(),
            _ => false,
        };
        if !is_right {
            let described = describe(node, &ask, period, Some(&answer));
            history.violation(&format!("{described}: the origin did not respond so"));
        }
        Some((id, period))
    }

    /// Reads a key through a few nodes, each at some time within `window`.
    fn spawn_reads(&mut self, key: KeyId, window: Duration) {
        for _ in 0..SIDE_READS {
            let Some(node) = self.draw_node() else { return };
            let delay = Duration::from_micros(self.rng.below(window.as_micros() as u64));
            let client = Client { scene: Rc::clone(&self.scene), rng: self.rng.clone() };
            self.scene.spawn(async move {
                client.scene.reactor.sleep(delay).await;
                client.read(&node, key, client.ask("GET", key)).await;
            });
        }
    }

    /// Changes an object at the origin in a way that only a purge reveals, and purges it.
    async fn purge(&mut self, node: &Process, key: KeyId) {
        let scene = Rc::clone(&self.scene);
        self.read(node, key, self.ask("GET", key)).await;
        if node.is_closed.get() {
            return;
        }
        self.spawn_reads(key, Duration::from_micros(scene.scenario.latency_us_max));
        let current = scene.history.borrow().current(key).1;
        match current.filter(|_| self.rng.chance(3, 4)) {
            Some(version) => {
                let mut history = scene.history.borrow_mut();
                let version = history.version(version);
                version.generation += u8::from(!version.is_rewritten);
            }
            None => self.bypass(key),
        }
        let name = scene.history.borrow().keys[key.0].name.clone();
        let scope = match self.rng.below(4) {
            0 => PurgeScope::Bucket,
            1 => PurgeScope::Prefix(name[..2].to_owned()),
            _ => PurgeScope::Key(name),
        };
        let generations = scene.history.borrow().versions.iter().map(|it| it.generation).collect();
        let (start, knew_all) = (scene.now(), self.knows_every_cache(node));
        let purge = Purge { bucket: BUCKET.to_owned(), scope: scope.clone() };
        node.requests.update(|requests| requests + 1);
        let result = node.node.purges.purge(purge).await.result;
        node.requests.update(|requests| requests - 1);
        let period = Period { start, end: scene.now() };
        let reached_all = knew_all && result.is_ok() && self.knows_every_cache(node);
        scene
            .note(|| format!("{node} purges {scope:?} {period:?}: {result:?}, all: {reached_all}"));
        let mut history = scene.history.borrow_mut();
        let timeline = &history.timeline;
        // A member that leaves before it has confirmed makes the purge fail.
        let is_calm = timeline.is_settled(period)
            && scene.running.borrow().iter().all(|process| !process.is_closed.get())
            && timeline.lives.iter().all(|life| life.end == NEVER && life.start < start);
        if reached_all && !timeline.has_start(period) {
            history.purges.push(Purged { scope, period, generations });
        } else if let (Err(error), true) = (result, is_calm) {
            history.violation(&format!("a purge through {node} fails without a fault: {error}"));
        }
    }

    /// Whether a purge through a node is addressed to every cache. One that it misses may pass old bytes on.
    fn knows_every_cache(&self, node: &Process) -> bool {
        let (running, members) = (self.scene.running.borrow(), node.cluster.status().members);
        let devices = running.iter().filter(|process| process.has_device()).count();
        devices == self.scene.used_devices.borrow().len()
            && running
                .iter()
                .all(|process| members.iter().any(|it| process.is_member(it) && it.state != "dead"))
    }
}

/// Records who has heard of a write that not all members may have. The node's word only makes the judge stricter.
async fn note_witnesses(scene: Rc<Scene>, node: Rc<Process>, write: WriteId) {
    scene.reactor.sleep(WITNESS_DELAY).await;
    let mut members = node.cluster.status().members;
    members.retain(|member| member.is_connected && member.lag_events == 0 && !member.is_self);
    let running = scene.running.borrow();
    let witnesses = running.iter().filter(|it| members.iter().any(|member| it.is_member(member)));
    scene.history.borrow_mut().writes[write.0].witnesses = witnesses.map(|it| it.id).collect();
}

pub(super) fn describe(
    node: &Process,
    ask: &Ask,
    period: Period,
    answer: Option<&Answer>,
) -> String {
    let head = answer.map(|it| (it.head.status, it.head.header(WRITE_HEADER), it.is_whole));
    let (start_us, end_us) = (period.start.0 / 1000, period.end.0 / 1000);
    let Ask { method, path, headers, .. } = ask;
    format!("{method} {path} {headers:?} through {node}, {start_us} to {end_us} us, got {head:?}")
}
