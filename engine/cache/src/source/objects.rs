//! The circuit breakers of single objects. Only the first of an object's consecutive failures counts for the breaker of
//! its bucket. All of them count for a breaker of its own, so a client that keeps asking for a broken object can stop
//! requests for that object, but for no other.

use nilas_base::{Monotonic, Rng};

use super::breaker::{Breaker, Pass, Verdict};
use super::bucket::Effect;

/// Failing objects that are tracked in one bucket; one more replaces the oldest.
const FAILING_OBJECTS_MAX: usize = 64;

/// The objects of one bucket that have not been served since they last failed.
#[derive(Debug, Default)]
pub(super) struct FailingObjects(Vec<FailingObject>);

#[derive(Debug)]
struct FailingObject {
    key: Box<str>,
    breaker: Breaker,
    /// The origin's count of successes when this object first failed, its breaker opened or a probe failed.
    successes_seen: u64,
}

impl FailingObjects {
    /// The breaker of an object, if it is failing.
    pub(super) fn breaker(&mut self, key: &str) -> Option<&mut Breaker> {
        self.0.iter_mut().find(|object| &*object.key == key).map(|object| &mut object.breaker)
    }

    /// Records the end of a request, and returns the verdict for the bucket's breaker. `successes` is the origin's count.
    pub(super) fn settle(
        &mut self,
        (key, pass, verdict): (&str, Pass, Verdict),
        successes: u64,
        now: Monotonic,
        rng: &mut Rng,
    ) -> (Verdict, Effect) {
        let is_failure = matches!(verdict, Verdict::Ill | Verdict::Silent);
        let (index, bucket_verdict) = match self.0.iter().position(|object| &*object.key == key) {
            Some(index) if is_failure => (index, Verdict::Neutral),
            Some(index) => (index, verdict),
            None if is_failure => (self.add(key, successes), verdict),
            None => return (verdict, Effect::default()),
        };
        let object = &mut self.0[index];
        if !object.breaker.is_current(pass) {
            return (bucket_verdict, Effect::default());
        }
        let change = object.breaker.settle(pass, verdict, now, rng);
        let is_rejecting = is_failure && !object.breaker.is_closed();
        let suggests_outage = is_rejecting && object.successes_seen == successes;
        if is_rejecting {
            object.successes_seen = successes;
        }
        if verdict == Verdict::Well {
            self.0.remove(index);
        }
        let change = change.map(|change| (change, key.to_owned()));
        (bucket_verdict, Effect { change, is_success: false, suggests_outage })
    }

    fn add(&mut self, key: &str, successes_seen: u64) -> usize {
        if self.0.len() == FAILING_OBJECTS_MAX {
            self.0.remove(0);
        }
        self.0.push(FailingObject { key: key.into(), breaker: Breaker::new(), successes_seen });
        self.0.len() - 1
    }
}
