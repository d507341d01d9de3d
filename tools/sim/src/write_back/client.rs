//! The clients of a write-back run. Short sessions start in bursts, so that requests race, and go through any ready
//! node. Each response is checked as far as it can be alone, and is then added to the history.

mod append;
mod list;
mod multipart;
mod read;
mod write;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use nilas_base::{Monotonic, Rng};

use super::Model;
use super::history::Role;
use super::xml;
use crate::client::Ask;
use crate::client::answer::{Answer, Head};
use crate::cluster::history::WRITE_HEADER;
use crate::cluster::node::Process;
use crate::cluster::timeline::{Period, ProcessId};
use crate::key::{Key, Nature};

/// Sessions at once. More would only wait for the same unavailable partitions.
const SESSIONS_MAX: usize = 10;
/// The longest pause before each write that follows a takeover.
const CHASE_PAUSE_US_MAX: u64 = 400_000;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often a client tries one write, and its pause between the tries.
const WRITE_TRIES_MAX: usize = 5;
const WRITE_RETRY_INTERVAL: Duration = Duration::from_millis(300);

/// One session.
pub(crate) struct Client {
    pub model: Rc<Model>,
    pub rng: Rng,
    /// The only node that it uses, if it has one.
    node: Option<ProcessId>,
}

/// Starts sessions until `end`.
pub(crate) async fn work(model: Rc<Model>, mut rng: Rng, end: Monotonic) {
    let (scene, sessions) = (&model.scene, Rc::new(Cell::new(0)));
    while scene.now() < end {
        for _ in 0..scene.scenario.clients.min(SESSIONS_MAX - sessions.get()) {
            let client = Client::new(&model, Rng::from_seed(rng.next_u64()));
            let sessions = Rc::clone(&sessions);
            sessions.update(|count| count + 1);
            scene.spawn(async move {
                client.session().await;
                sessions.update(|count| count - 1);
            });
        }
        scene.reactor.sleep_until(scene.scenario.next_burst(scene.now()).min(end)).await;
    }
}

impl Client {
    pub(crate) fn new(model: &Rc<Model>, rng: Rng) -> Client {
        Client { model: Rc::clone(model), rng, node: None }
    }

    /// Makes it use only one node.
    pub(crate) fn through(self, node: ProcessId) -> Client {
        Client { node: Some(node), ..self }
    }

    /// Follows a takeover: writes through the new owner, while requests of the old one may still be on their way, and
    /// then reads through every node, since one may not know of the takeover yet.
    pub(crate) async fn chase(mut self, owner: ProcessId) {
        let (model, struck) = (Rc::clone(&self.model), self.model.struck_key.get());
        let mutable = model.scenario.mutable_keys;
        let is_struck = struck < mutable && self.rng.chance(3, 4);
        let key = if is_struck { struck } else { self.rng.below(mutable as u64) as usize };
        self.node = Some(owner);
        for _ in 0..=self.rng.below(2) {
            let pause = Duration::from_micros(self.rng.below(CHASE_PAUSE_US_MAX));
            model.scene.reactor.sleep(pause).await;
            if self.rng.chance(1, 2) {
                self.delete(key).await;
            } else {
                let content = self.draw_content(key);
                self.put(key, content).await;
            }
        }
        for node in model.scene.running.borrow().iter() {
            let mut reader = Client::new(&model, Rng::from_seed(self.rng.next_u64()));
            reader.node = Some(node.id);
            model.scene.spawn(async move { _ = reader.read(key).await });
        }
    }

    /// Writes a key through one node, and after a failure something else through any node. Reads it at `read_at`.
    pub(crate) async fn write_with_retries(
        mut self,
        key: usize,
        first: ProcessId,
        read_at: Monotonic,
    ) {
        let reactor = self.model.scene.reactor.clone();
        self.node = Some(first);
        for _ in 0..WRITE_TRIES_MAX {
            let is_acknowledged = if self.rng.chance(1, 4) {
                self.delete(key).await
            } else {
                let content = self.draw_content(key);
                self.put(key, content).await
            };
            self.node = None;
            if is_acknowledged {
                break;
            }
            reactor.sleep(WRITE_RETRY_INTERVAL).await;
        }
        reactor.sleep_until(read_at).await;
        self.read(key).await;
    }

    async fn session(mut self) {
        let scene = Rc::clone(&self.model.scene);
        for _ in 0..=self.rng.below(3) {
            let pause_us = self.rng.below(2 * scene.scenario.origin_delay_us_max + 2000);
            scene.reactor.sleep(Duration::from_micros(pause_us)).await;
            let key = self.draw_key();
            if self.rng.chance(1, scene.scenario.write_one_in) {
                self.write(key).await;
            }
            match self.rng.below(5) {
                0 => self.list().await,
                1 => {}
                _ => _ = self.read(key).await,
            }
        }
    }

    /// Reads every key and lists the bucket. A read that fails is repeated until it succeeds.
    pub(crate) async fn read_everything(mut self) {
        let keys = self.model.history.borrow().keys.len();
        for key in 0..keys {
            while !self.read_whole(key).await {
                self.model.scene.reactor.sleep(RETRY_INTERVAL).await;
            }
        }
        self.list().await;
    }

    fn draw_key(&mut self) -> usize {
        let history = self.model.history.borrow();
        let mutable = history.keys.iter().filter(|key| key.role == Role::Mutable).count();
        let count = if self.rng.chance(1, 4) { history.keys.len() } else { mutable };
        self.rng.below(count as u64) as usize
    }

    /// As a load balancer does. It needs a while to notice that a node is paused.
    fn draw_node(&mut self) -> Option<Rc<Process>> {
        let (scene, takes_paused) = (&self.model.scene, self.rng.chance(1, 4));
        let mut ready = scene.running.borrow().clone();
        ready.retain(|node| {
            (scene.scenario.is_standalone || node.cluster.is_ready())
                && node.write_back.as_ref().is_some_and(|it| it.unready_reason().is_none())
                && !node.is_closed.get()
                && self.node.map_or(takes_paused || !node.host.is_paused(), |id| id == node.id)
        });
        ready.get(self.rng.below(ready.len().max(1) as u64) as usize).cloned()
    }

    fn ask(&self, method: &'static str, key: usize) -> Ask {
        let name = self.model.history.borrow().keys[key].name.clone();
        Ask::new(method, Key { name, nature: Nature::Mutable }.path())
    }

    /// Sends a request through any node. The result has no response after a server error, which only faults excuse.
    async fn request(&mut self, mut ask: Ask, body: Option<Bytes>) -> Exchange {
        let (model, start) = (Rc::clone(&self.model), self.model.scene.now());
        let mut exchange =
            Exchange { period: Period { start, end: start }, node: None, answer: None };
        let Some(node) = self.draw_node() else { return exchange };
        let sent_bytes = body.as_ref().map_or(0, |body| body.len() as u64);
        ask.body_bytes = ask.body_bytes.max(sent_bytes);
        let answer =
            node.request(&model.scene, &ask, body).await.map(|it| with_late_status(&ask, it));
        exchange.period.end = model.scene.now();
        let described = || describe(&node, &ask, start, answer.as_ref());
        model.scene.note(described);
        let is_wrong = match &answer {
            None => !node.has_ended(&model.scene) && sent_bytes == ask.body_bytes,
            Some(answer) => answer.head.status >= 500 && !model.scenario.has_faults(),
        };
        if is_wrong {
            model.violation(&format!("it fails without a fault: {}", described()));
        }
        model.scene.history.borrow_mut().responses += u64::from(answer.is_some());
        Exchange { node: Some(node), answer: answer.filter(|it| it.head.status < 500), ..exchange }
    }

    fn unexpected(&self, what: &str, answer: &Answer) {
        let body = String::from_utf8_lossy(&answer.body[..answer.body.len().min(400)]);
        let (body, Head { status, headers }) = (body.replace('\n', ""), &answer.head);
        self.model.violation(&format!("{what}: unexpected {status} {body} {headers:?}"));
    }
}

/// One request, as its client saw it.
struct Exchange {
    period: Period,
    /// `None` if no node was ready.
    node: Option<Rc<Process>>,
    answer: Option<Answer>,
}

fn body_text(answer: &Answer) -> String {
    String::from_utf8_lossy(&answer.body).into_owned()
}

/// A slow completion reports its error within a 200. Returns it with the status of that error.
fn with_late_status(ask: &Ask, mut answer: Answer) -> Answer {
    if ask.method == "POST" && ask.query.contains("uploadId") && answer.head.status == 200 {
        answer.head.status = match &*error_code(&answer) {
            "" => 200,
            "SlowDown" | "InternalError" | "ServiceUnavailable" => 503,
            _ => 400,
        };
    }
    answer
}

fn error_code(answer: &Answer) -> String {
    xml::text(&body_text(answer), "Code").unwrap_or_default()
}

fn describe(node: &Process, ask: &Ask, start: Monotonic, answer: Option<&Answer>) -> String {
    let Ask { method, path, query, headers, body_bytes, .. } = ask;
    let got = answer.map_or("nothing".to_owned(), |answer| {
        let [write, etag] = [WRITE_HEADER, "etag"].map(|it| answer.head.header(it).unwrap_or("-"));
        let message = (answer.head.status >= 400).then(|| xml::text(&body_text(answer), "Message"));
        format!("{} {write} {etag} {}", answer.head.status, message.flatten().unwrap_or_default())
    });
    let since_us = start.0 / 1000;
    format!("{method} {path}?{query} {headers:?} {body_bytes} B, {node}, from {since_us}: {got}")
}
