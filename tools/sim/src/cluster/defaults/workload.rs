//! The clients of a run with default settings. In bursts that start together, they read and list as any user, write
//! through a node or straight to the origin, change rights, and have a node warm an object with its own key.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nilas_base::{Monotonic, Rng};
use nilas_cache::port::read::{self, ReadPort, ReadRequest};
use nilas_net::range::RangeForm;

use super::judge::{Comparison, check_listing};
use super::{User, bucket};
use crate::client::Ask;
use crate::cluster::Scene;
use crate::cluster::judge::{Judge, Read};
use crate::cluster::node::Process;
use crate::cluster::origin::Query;
use crate::cluster::rights::{Identity, Rule};
use crate::cluster::workload::{Client, describe};
use crate::history::VersionId;
use crate::key::{BUCKET, KeyId, Nature};

const STEPS_PER_BURST_MAX: u64 = 12;
const READS_PER_STEP_MAX: u64 = 3;
/// A write-once file is changed in only one of so many attempts, so that most stay cached until they are confirmed.
const WRITE_ONCE_CHANGE_ONE_IN: u64 = 3;

struct Worker {
    client: Client,
    users: Rc<[User]>,
    /// The version of each key that it has read last.
    seen: Vec<Option<VersionId>>,
}

/// Works until `end`.
pub(super) async fn client(scene: Rc<Scene>, users: Rc<[User]>, rng: Rng, end: Monotonic) {
    let seen = vec![None; scene.history.borrow().keys.len()];
    let mut worker = Worker { client: Client { scene: Rc::clone(&scene), rng }, users, seen };
    let mut burst = scene.now();
    while burst < end {
        scene.reactor.sleep_until(burst).await;
        for _ in 0..=worker.client.rng.below(STEPS_PER_BURST_MAX) {
            worker.step().await;
        }
        burst = scene.scenario.next_burst(scene.now());
    }
}

/// Has each node warm every object.
pub(super) async fn warm_everything(scene: Rc<Scene>) {
    let (nodes, keys) = (scene.running.borrow().clone(), scene.history.borrow().keys.len());
    for node in nodes {
        for key in 0..keys {
            warm(&scene, &node, KeyId(key)).await;
        }
    }
}

/// Reads an object as the node's own work on tables does.
async fn warm(scene: &Scene, node: &Process, key: KeyId) {
    let key = scene.history.borrow().keys[key.0].name.clone();
    scene.note(|| format!("{node} warms {key}"));
    let (port, queue) = ReadPort::pair();
    node.node.reactors[0].spawn(read::serve(Rc::clone(&node.node.shards[0]), queue));
    let (bucket, range) = (BUCKET.to_owned(), RangeForm::Absent);
    let request = ReadRequest { bucket, key, range, tail_start: None, gives_bytes: false };
    // The object may be missing or denied.
    let _ = port.read(request).await;
}

impl Worker {
    /// Perhaps changes something about a key, and then reads it.
    async fn step(&mut self) {
        let key = KeyId(self.client.rng.below(self.seen.len() as u64) as usize);
        let Some(node) = self.client.draw_node() else { return };
        if self.client.rng.chance(1, self.client.scene.scenario.write_one_in) {
            self.write(&node, key).await;
        } else {
            match self.client.rng.below(8) {
                0 => self.change_rights(key),
                1 => self.list(&node, key).await,
                2 => warm(&self.client.scene, &node, key).await,
                _ => {}
            }
        }
        // Never zero, so that the read begins strictly after the change.
        let pause_us = 1 + self.client.rng.below(self.client.scene.scenario.origin_delay_us_max);
        self.client.scene.reactor.sleep(Duration::from_micros(pause_us)).await;
        for _ in 0..=self.client.rng.below(READS_PER_STEP_MAX) {
            let Some(node) = self.client.draw_node() else { return };
            self.read(&node, key).await;
        }
    }

    fn draw_user(&mut self) -> User {
        self.users[self.client.rng.below(self.users.len() as u64) as usize].clone()
    }

    async fn write(&mut self, node: &Process, key: KeyId) {
        let scene = Rc::clone(&self.client.scene);
        let is_write_once = scene.history.borrow().keys[key.0].nature != Nature::Mutable;
        if is_write_once && !self.client.rng.chance(1, WRITE_ONCE_CHANGE_ONE_IN) {
            return;
        }
        if self.client.rng.chance(1, 2) {
            let credentials = self.draw_user().credentials;
            self.client.send_write(node, key, Some(credentials)).await;
            return;
        }
        let version = self.client.draw_content(key);
        scene.history.borrow_mut().bypass(key, version, scene.now());
        let (write, _) = scene.history.borrow().current(key);
        scene.note(|| format!("write {} of {version:?} to {key:?} bypasses the nodes", write.0));
    }

    fn change_rights(&mut self, key: KeyId) {
        let (identity, Client { scene, rng }) = (self.draw_user().identity, &mut self.client);
        if identity == Identity::NODE {
            return;
        }
        let access = bucket::draw_access(&scene.history.borrow().rights, key, rng);
        let rule = Rule { identity, key, access, since: scene.now() };
        scene.note(|| format!("{rule:?}"));
        scene.history.borrow_mut().rights.rules.push(rule);
    }

    /// Lists the bucket, or the top folder of a key.
    async fn list(&mut self, node: &Process, key: KeyId) {
        let scene = Rc::clone(&self.client.scene);
        let name = scene.history.borrow().keys[key.0].name.clone();
        let folder = name.split('/').next().filter(|_| self.client.rng.chance(1, 2));
        let prefix = folder.unwrap_or_default();
        let ask = Ask {
            query: format!("list-type=2&prefix={prefix}"),
            credentials: Some(self.draw_user().credentials),
            ..Ask::new("GET", format!("/{BUCKET}"))
        };
        let (period, answer) = self.client.request(node, &ask, None).await;
        let Some(answer) = answer.filter(|it| it.is_whole || !node.has_ended(&scene)) else {
            return;
        };
        let mut history = scene.history.borrow_mut();
        history.responses += 1;
        let judge = Judge { scenario: &scene.scenario, history: &history };
        if let Err(wrong) = check_listing(judge, prefix, period, &answer) {
            history.violation(&format!("{}: {wrong}", describe(node, &ask, period, Some(&answer))));
        }
    }

    async fn read(&mut self, node: &Process, key: KeyId) {
        let (user, mut ask) = (self.draw_user(), self.client.draw_read(key));
        ask.credentials = Some(Arc::clone(&user.credentials));
        ask = match (self.seen[key.0], self.client.rng.below(8)) {
            (Some(seen), 0..3) => ask.header("if-match", seen.etag()),
            (Some(seen), 3) => ask.header("if-none-match", seen.etag()),
            _ => ask,
        };
        let (period, answer) = self.client.request(node, &ask, None).await;
        let Some(answer) = answer else { return };
        self.seen[key.0] = answer.head.version();
        let header = |name| ask.headers.iter().find(|it| it.0 == name).map(|it| it.1.as_str());
        let query = Query {
            is_head: ask.method == "HEAD",
            range: header("range"),
            if_match: header("if-match"),
            if_none_match: header("if-none-match"),
        };
        let read = Read { key, range: query.range.map(str::to_owned), node: node.id, period };
        let (scenario, identity) = (&self.client.scene.scenario, user.identity);
        let mut history = self.client.scene.history.borrow_mut();
        history.responses += 1;
        let comparison = Comparison { scenario, history: &history, read: &read, query, identity };
        if let Err(wrong) = comparison.check(&answer) {
            let described = describe(node, &ask, period, Some(&answer));
            history.violation(&format!("{described} as {identity:?}: {wrong}"));
        }
    }
}
