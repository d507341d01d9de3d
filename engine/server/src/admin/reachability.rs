//! Whether the origin can be reached, as readiness tells it. Nobody waits for the origin here: a
//! page tells the last answer, and where that is old, a probe is started behind it. Where nobody
//! asks, nothing is sent.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use nilas_base::{Clock, Monotonic, human_duration};
use nilas_origin::Origin;
use serde_json::{Value, json};

/// An answer older than this is asked for again.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(15);
/// How long a probe may take.
const PROBE_TIME_MAX: Duration = Duration::from_secs(5);

/// The last answer, and whether the next is on its way.
#[derive(Clone)]
pub(super) struct Reachability {
    clock: Clock,
    last: Arc<Mutex<Last>>,
}

#[derive(Default)]
struct Last {
    answer: Option<(Monotonic, Result<String, String>)>,
    is_asking: bool,
}

impl Reachability {
    pub(super) fn new(clock: Clock) -> Reachability {
        Reachability { clock, last: Arc::default() }
    }

    /// What is known now; starts a probe where that is old.
    pub(super) fn tell(&self, origin: &Arc<dyn Origin>, is_breaker_open: bool) -> Value {
        let now = self.clock.now();
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let age = last.answer.as_ref().map(|(when, _)| now.since(*when));
        if !last.is_asking && age.is_none_or(|age| age > ANSWER_AGE_MAX) {
            last.is_asking = true;
            tokio::spawn(self.clone().ask(Arc::clone(origin)));
        }
        let probe = last.answer.as_ref().map(|(_, result)| result);
        let (reachable, detail) = verdict(probe, is_breaker_open);
        let mut page = json!({
            "name": origin.describe(),
            "reachable": reachable,
            "failing": is_breaker_open,
            "detail": detail,
        });
        if let Some(age) = age {
            page["age_seconds"] = json!(age.as_secs());
        }
        page
    }

    async fn ask(self, origin: Arc<dyn Origin>) {
        let answer =
            tokio::time::timeout(PROBE_TIME_MAX, origin.probe(None)).await.unwrap_or_else(|_| {
                Err(format!("no response within {}", human_duration(PROBE_TIME_MAX)))
            });
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        *last = Last { answer: Some((self.clock.now(), answer)), is_asking: false };
    }
}

/// `reachable` and `detail`. An open circuit breaker overrides a successful probe, which may be
/// older than the outage, or may pass while object requests fail.
fn verdict(
    probe: Option<&Result<String, String>>,
    is_breaker_open: bool,
) -> (Option<bool>, String) {
    let open = "origin requests are failing and the circuit breaker is open";
    match (probe, is_breaker_open) {
        (None, false) => (None, "not probed yet".to_owned()),
        (Some(Ok(detail)), false) => (Some(true), detail.clone()),
        (Some(Err(cause)), false) => (Some(false), format!("the last probe failed: {cause}")),
        (Some(Err(cause)), true) => {
            (Some(false), format!("{open}; the last probe failed: {cause}"))
        }
        (None | Some(Ok(_)), true) => (Some(false), format!("{open}; see the log for the cause")),
    }
}
