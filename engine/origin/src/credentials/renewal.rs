//! Keeps a key current. One background task, started by the first request, does all fetching, so a
//! request waits only if there is no valid key, and a cancelled request cancels nothing.

use std::fmt;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use nilas_base::{Backoff, Clock, Monotonic, UnixMillis};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;

use super::chain::{Chain, Plan};
use super::fetch::{Fetcher, Issued};
use crate::SigningKey;

/// How long before its expiry a key is renewed; a short-lived one is renewed at half its life.
/// Instance metadata has a new key five minutes before the old one expires.
pub(super) const RENEWAL_BEFORE_EXPIRY: Duration = Duration::from_secs(240);
/// The shortest pause between fetches, however many requests need a key.
pub(super) const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
/// The pause doubles up to this while no request waits.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);
/// How often the profile files are read again.
const FILE_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long reading the files, or all requests of one fetch, may take.
const ATTEMPT_TIME_MAX: Duration = Duration::from_secs(20);
/// How often a lasting failure is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The handle through which requests get the key. Dropping it ends the task.
pub struct Renewal {
    shared: Arc<Shared>,
    unstarted: Mutex<Option<Box<Task>>>,
    task: OnceLock<AbortHandle>,
    /// Where the task runs if the first request comes from a shard.
    runtime: Option<Handle>,
}

struct Shared {
    /// Receivers are notified when an attempt ends.
    state: watch::Sender<State>,
    wake: Notify,
    clock: Clock,
}

#[derive(Default)]
struct State {
    key: Option<Arc<SigningKey>>,
    expires: Option<UnixMillis>,
    /// When the last attempt ended and why, if it failed.
    failure: Option<(Monotonic, String)>,
    /// When the task fetches next, unless a request or a changed file makes it do so earlier.
    fetch_at: Option<Monotonic>,
    /// Whether a request waits for an attempt.
    is_awaited: bool,
    /// The end of the last attempt that a request forced while the key was still valid.
    forced_at: Option<Monotonic>,
}

impl State {
    fn valid_key(&self, now: UnixMillis) -> Option<&Arc<SigningKey>> {
        self.key.as_ref().filter(|_| self.expires.is_none_or(|expires| now < expires))
    }

    fn is_due(&self, now: Monotonic) -> bool {
        self.is_awaited || self.fetch_at.is_some_and(|at| at <= now)
    }
}

impl Renewal {
    pub(super) fn new(chain: Chain, fetcher: Fetcher, clock: Clock) -> Renewal {
        let state = watch::Sender::new(State::default());
        let shared = Arc::new(Shared { state, wake: Notify::new(), clock });
        let task = Task {
            shared: Arc::clone(&shared),
            chain,
            fetcher,
            plan: None,
            source_name: None,
            backoff: Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX),
            logged_at: None,
        };
        let (unstarted, runtime) = (Mutex::new(Some(Box::new(task))), Handle::try_current().ok());
        Renewal { shared, unstarted, task: OnceLock::new(), runtime }
    }

    /// The current key, or the error of an attempt that has just failed.
    pub(super) async fn key(&self) -> Result<Arc<SigningKey>, String> {
        let Shared { state, clock, .. } = &*self.shared;
        if let Some(key) = state.borrow().valid_key(clock.wall()) {
            return Ok(Arc::clone(key));
        }
        self.attempt_if(|state| {
            let failed_at = state.failure.as_ref().map(|(at, _)| *at);
            state.valid_key(clock.wall()).is_none() && !self.is_recent(failed_at)
        })
        .await;
        let state = state.borrow();
        match (state.valid_key(clock.wall()), &state.failure) {
            (Some(key), _) => Ok(Arc::clone(key)),
            (None, Some((_, cause))) => Err(cause.clone()),
            (None, None) => {
                Err("the new key has already expired; check this machine's clock".into())
            }
        }
    }

    /// Fetches now, unless the rejected key was replaced already or a fetch was just forced.
    pub(super) async fn force(&self, rejected: &SigningKey) {
        self.attempt_if(|state| {
            state.key.as_deref() == Some(rejected) && !self.is_recent(state.forced_at)
        })
        .await;
    }

    fn is_recent(&self, at: Option<Monotonic>) -> bool {
        at.is_some_and(|at| self.shared.clock.now().since(at) < RETRY_DELAY_MIN)
    }

    /// Starts an attempt, or joins the one in progress, and waits for its end.
    async fn attempt_if(&self, is_needed: impl FnOnce(&State) -> bool) {
        let mut ended = self.shared.state.subscribe();
        let mut waits = false;
        self.shared.state.send_if_modified(|state| {
            waits = is_needed(state);
            state.is_awaited |= waits;
            ended.mark_unchanged();
            false
        });
        if !waits {
            return;
        }
        self.task.get_or_init(|| {
            let task = self.unstarted.lock().expect("no holder panics").take();
            let runtime = self.runtime.clone().unwrap_or_else(Handle::current);
            runtime.spawn(task.expect("started once").run()).abort_handle()
        });
        self.shared.wake.notify_one();
        ended.changed().await.expect("`self` holds the sender");
    }

    /// Makes the task look at a simulated clock that has advanced.
    #[cfg(test)]
    pub(super) fn wake(&self) {
        self.shared.wake.notify_one();
    }
}

impl Drop for Renewal {
    fn drop(&mut self) {
        self.task.get().inspect(|task| task.abort());
    }
}

impl fmt::Debug for Renewal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Renewal").field("key", &self.shared.state.borrow().key).finish()
    }
}

struct Task {
    shared: Arc<Shared>,
    chain: Chain,
    fetcher: Fetcher,
    /// The plan of the last fetch.
    plan: Option<Plan>,
    /// The source of the current key.
    source_name: Option<String>,
    backoff: Backoff,
    /// When the current run of failures was last logged.
    logged_at: Option<Monotonic>,
}

impl Task {
    async fn run(mut self: Box<Task>) {
        loop {
            self.attempt().await;
            let fetch_at = self.shared.state.borrow().fetch_at;
            let pause = fetch_at.map_or(Duration::MAX, |at| at.since(self.shared.clock.now()));
            let woken = self.shared.wake.notified();
            let _ = tokio::time::timeout(pause.min(FILE_POLL_INTERVAL), woken).await;
        }
    }

    /// Reads the files, and fetches a key if they have changed or a fetch is due.
    async fn attempt(&mut self) {
        let plan = match bounded(self.chain.plan()).await {
            Ok(plan) => plan,
            Err(cause) => {
                self.plan = None;
                return self.failed(cause);
            }
        };
        let is_due = self.shared.state.borrow().is_due(self.shared.clock.now());
        if !is_due && self.plan.as_ref() == Some(&plan) {
            return;
        }
        match bounded(self.fetcher.fetch(&plan)).await {
            Ok(issued) => self.succeeded(issued, &plan.name),
            Err(cause) => self.failed(format!("{}: {cause}", plan.name)),
        }
        self.plan = Some(plan);
    }

    fn succeeded(&mut self, issued: Issued, source_name: &str) {
        if self.logged_at.take().is_some() || self.source_name.as_deref() != Some(source_name) {
            tracing::info!("loaded AWS credentials from {source_name}");
        }
        self.source_name = Some(source_name.to_owned());
        self.backoff.reset();
        let delay = issued.expires.map(|expires| {
            let life = self.time_until(expires);
            life.saturating_sub(RENEWAL_BEFORE_EXPIRY).max(life / 2)
        });
        self.publish(delay, |state| {
            (state.key, state.expires) = (Some(Arc::new(issued.key)), issued.expires);
            state.failure = None;
        });
    }

    fn failed(&mut self, cause: String) {
        let now = self.shared.clock.now();
        let (had_key, is_valid, expires) = {
            let state = self.shared.state.borrow();
            let is_valid = state.valid_key(self.shared.clock.wall()).is_some();
            (state.key.is_some(), is_valid, state.expires)
        };
        if self.logged_at.is_none_or(|at| now.since(at) >= LOG_INTERVAL) {
            self.logged_at = Some(now);
            let consequence = match is_valid {
                true => "the current key stays in use while it is valid",
                false => "requests that need them fail",
            };
            tracing::warn!("cannot load AWS credentials; {consequence}: {cause}");
        }
        let left = expires.filter(|_| is_valid).map_or(Duration::MAX, |at| self.time_until(at));
        // A source that has never worked may be unused, as with vended keys: only requests retry it.
        let delay = had_key.then(|| self.backoff.pause().min(left / 2));
        self.backoff.advance();
        self.publish(delay, |state| state.failure = Some((now, cause)));
    }

    /// Ends an attempt: records its result, schedules the next fetch and releases waiting requests.
    fn publish(&self, delay: Option<Duration>, record: impl FnOnce(&mut State)) {
        let (now, wall) = (self.shared.clock.now(), self.shared.clock.wall());
        self.shared.state.send_modify(|state| {
            if std::mem::take(&mut state.is_awaited) && state.valid_key(wall).is_some() {
                state.forced_at = Some(now);
            }
            state.fetch_at = delay.map(|delay| now.after(delay.max(RETRY_DELAY_MIN)));
            record(state);
        });
    }

    fn time_until(&self, time: UnixMillis) -> Duration {
        Duration::from_millis(time.0.saturating_sub(self.shared.clock.wall().0))
    }
}

async fn bounded<T>(work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let late = |_| Err(format!("no result within {ATTEMPT_TIME_MAX:?}"));
    tokio::time::timeout(ATTEMPT_TIME_MAX, work).await.unwrap_or_else(late)
}
