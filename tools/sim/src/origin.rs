//! The origin of a run: objects that are functions of their version, answers after drawn delays, and
//! the faults of the run's weather. It serves the queue that real origins do. Reads are `read`, their
//! lies `lie`, writes `write`, listings `listing`; what nobody may ask twice at once is `overlap`.

mod lie;
mod listing;
mod overlap;
mod read;
mod write;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use http::{HeaderMap, Method};
use nilas_base::{ByteRange, Rng};
use nilas_origin::{OriginAnswer, OriginError, OriginQueue, OriginRequest, OriginResult, Replier};
use nilas_shards::Reactor;

use crate::history::{Asker, History};
use crate::judge::range::single;
use crate::scenario::{OriginWeather, happens};
use overlap::Overlap;

/// A first byte that is slow takes up to this long.
const SLOW_MS_MAX: u64 = 1000;
/// How long after its lost answer a write may still take effect.
const LATE_MS_MAX: u64 = 1500;

type RefusalTime = dyn FnMut(&OriginRequest) -> Option<Duration>;

/// The origin.
pub struct SimulatedOrigin {
    reactor: Reactor,
    history: Rc<RefCell<History>>,
    rng: RefCell<Rng>,
    /// Its faults from now on.
    pub weather: Cell<OriginWeather>,
    /// How much longer than other requests a listing takes from now on.
    pub listing_delay: Cell<Duration>,
    /// Requests that it serves at once from now on; further ones get SlowDown.
    pub capacity: Cell<usize>,
    serving: Cell<usize>,
    /// After how long a request gets SlowDown from now on; `None` if it is served.
    pub refusal_time: RefCell<Box<RefusalTime>>,
    overlap: RefCell<Overlap>,
    /// Whether questions may fail, by a fault or by a leap of the clock, and be repeated.
    questions_fail: bool,
    /// Whether reads reach it through an HTTP front.
    pub(crate) has_front: Cell<bool>,
    /// The node's block size. Each block of a response has its own fill, which may end before the response does.
    pub(crate) block_bytes: Cell<u64>,
    /// Writes that have not settled.
    pub unsettled: Cell<usize>,
    /// What it was asked.
    pub count: RefCell<Count>,
}

/// What an origin was asked, and what it sent.
#[derive(Clone, Debug, Default)]
pub struct Count {
    /// Requests.
    pub requests: u64,
    /// HEADs among them.
    pub heads: u64,
    /// Listings among them.
    pub listings: u64,
    /// Bytes of bodies that somebody took.
    pub body_bytes: u64,
    /// The `Range` of every GET that had one.
    pub ranges: Vec<String>,
}

impl Count {
    /// The ranges that were asked for, but for the first so many, as bytes of their objects.
    pub fn byte_ranges(&self, skipped: usize) -> Vec<ByteRange> {
        self.ranges[skipped..].iter().filter_map(|range| single(range)).collect()
    }
}

impl SimulatedOrigin {
    /// An origin whose objects are those of the history.
    pub fn new(
        reactor: &Reactor,
        history: &Rc<RefCell<History>>,
        rng: Rng,
        (weather, questions_fail): (OriginWeather, bool),
    ) -> Rc<SimulatedOrigin> {
        Rc::new(SimulatedOrigin {
            reactor: reactor.clone(),
            history: Rc::clone(history),
            rng: RefCell::new(rng),
            weather: Cell::new(weather),
            listing_delay: Cell::default(),
            capacity: Cell::new(usize::MAX),
            serving: Cell::new(0),
            refusal_time: RefCell::new(Box::new(|_| None)),
            overlap: RefCell::default(),
            questions_fail,
            has_front: Cell::new(false),
            block_bytes: Cell::new(u64::MAX),
            unsettled: Cell::new(0),
            count: RefCell::default(),
        })
    }

    /// Answers the queue until nobody asks any more.
    pub async fn serve(self: Rc<Self>, mut queue: OriginQueue) {
        while let Some((request, replier)) = queue.next().await {
            let origin = Rc::clone(&self);
            origin.count(&request);
            let (method, path) = (request.method.clone(), request.path_raw.clone());
            let who = asker(&request);
            let number = origin.count.borrow().requests;
            let range = header(&request, "range").map(str::to_owned);
            origin
                .history
                .borrow_mut()
                .note(|| format!("  origin < {number}: {method} {path} {range:?} by {who:?}"));
            if self.serving.get() >= self.capacity.get() {
                replier.reply(Ok(slow_down()));
                continue;
            }
            self.serving.update(|count| count + 1);
            self.reactor.spawn(async move {
                Rc::clone(&origin).answer(request, replier).await;
                origin.serving.update(|count| count - 1);
            });
        }
    }

    fn count(&self, request: &OriginRequest) {
        let mut count = self.count.borrow_mut();
        count.requests += 1;
        count.heads += u64::from(request.method == Method::HEAD);
        count.listings += u64::from(request.key.is_none());
        let range = request.headers.get("range").and_then(|range| range.to_str().ok());
        count.ranges.extend(range.map(str::to_owned));
    }

    async fn answer(self: Rc<Self>, request: OriginRequest, replier: Replier) {
        let refusal_time = self.refusal_time.borrow_mut()(&request);
        if let Some(time) = refusal_time {
            self.reactor.sleep(time).await;
            return replier.reply(Ok(slow_down()));
        }
        let key = request.key.as_deref().map(|name| self.history.borrow().key_named(name));
        match (key, &request.method) {
            (None, &Method::GET) => self.list(&request, replier).await,
            (Some(Some(key)), &Method::GET | &Method::HEAD) => {
                self.read(key, &request, replier).await;
            }
            (Some(Some(key)), &Method::PUT | &Method::DELETE) => {
                self.write(key, request, replier).await;
            }
            _ => replier.reply(Ok(OriginAnswer::empty(501, HeaderMap::new()))),
        }
    }

    /// Waits as long as a first byte takes.
    async fn delay(&self) {
        let weather = self.weather.get();
        if let Some(steady) = weather.steady {
            return self.reactor.sleep(steady.pause).await;
        }
        let delay_us = {
            let mut rng = self.rng.borrow_mut();
            match happens(&mut rng, weather.slow_one_in) {
                true => rng.below(SLOW_MS_MAX * 1000),
                false => rng.below(weather.delay_us_max),
            }
        };
        self.reactor.sleep(Duration::from_micros(delay_us)).await;
    }

    fn happens(&self, one_in: Option<u64>) -> bool {
        happens(&mut self.rng.borrow_mut(), one_in)
    }

    fn below(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().below(bound)
    }

    /// Instead of an answer: silence, or an error of the origin's own.
    fn failure(&self) -> Option<OriginResult> {
        let weather = self.weather.get();
        if self.happens(weather.silent_one_in) {
            return Some(Err(self.silence()));
        }
        self.happens(weather.error_one_in).then(|| {
            Ok(match [500, 502, 503, 504].get(self.below(5) as usize) {
                Some(&status) => OriginAnswer::empty(status, HeaderMap::new()),
                None => slow_down(),
            })
        })
    }

    fn silence(&self) -> OriginError {
        let (origin, cause) = ("simulated".to_owned(), "by chance".to_owned());
        match self.below(3) {
            0 => OriginError::Unreachable { origin, cause },
            _ => self.silence_after_asking(),
        }
    }

    /// Of which nobody can say whether what was asked has happened.
    fn silence_after_asking(&self) -> OriginError {
        let (origin, waited) = ("simulated".to_owned(), Duration::from_secs(1));
        match self.below(2) {
            0 => OriginError::TimedOut { origin, step: "waiting by chance", waited },
            _ => OriginError::broken("by chance"),
        }
    }
}

/// Throttling: the one 5xx response here that proves that a write never takes effect.
pub(crate) fn slow_down() -> OriginAnswer {
    const XML: &[u8] = b"<Error><Code>SlowDown</Code></Error>";
    let body = nilas_origin::AnswerBody::whole(XML.into());
    OriginAnswer { status: 503, headers: HeaderMap::new(), body, length: Some(XML.len() as u64) }
}

/// Who asks: a relayed request carries its client's mark.
fn asker(request: &OriginRequest) -> Asker {
    if request.headers.contains_key(crate::client::CLIENT_MARK) {
        Asker::Client
    } else if request.headers.contains_key("if-match") {
        Asker::Fill
    } else {
        Asker::Open
    }
}

pub(crate) fn header<'a>(request: &'a OriginRequest, name: &str) -> Option<&'a str> {
    request.headers.get(name)?.to_str().ok()
}
