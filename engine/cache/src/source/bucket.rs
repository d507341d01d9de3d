//! The circuit breakers and retry budgets of one bucket. If all the failures that open the bucket's breaker are under
//! one folder, the open breaker is confined to that folder and the rest of the bucket gets a new one.

use nilas_base::{Monotonic, Rng};

use super::breaker::{Breaker, Change, Pass, Verdict};
use super::budget::RepetitionBudget;
use super::objects::FailingObjects;
use super::prefix::common_folder;

/// Folders of one bucket with an open breaker of their own; one more replaces the oldest.
const FAILING_FOLDERS_MAX: usize = 8;
/// The reserve for retries of throttled reads: four times a folder's, so that a few hot folders do not exhaust it.
const THROTTLED_RETRIES_SAVED_MAX: u64 = 128;

/// How a request ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ending {
    pub(super) pass: Pass,
    pub(super) verdict: Verdict,
    /// Whether the origin sent a response. A failed connection says nothing about a particular folder.
    pub(super) has_response: bool,
}

/// What the end of a request did to the breaker that covers it.
#[derive(Debug, Default)]
pub(super) struct Effect {
    /// The change, and the folder that the breaker covers: empty for the whole bucket.
    pub(super) change: Option<(Change, String)>,
    /// The request succeeded and its breaker is closed.
    pub(super) is_success: bool,
    /// The breaker opened or its probe failed, and meanwhile nothing succeeded elsewhere at the origin.
    pub(super) suggests_outage: bool,
}

#[derive(Debug)]
struct Guard {
    folder: String,
    breaker: Breaker,
    /// The origin's count of successes when this breaker last saw a success, opened or had a probe fail.
    successes_seen: u64,
}

impl Guard {
    fn new(successes_seen: u64) -> Guard {
        Guard { folder: String::new(), breaker: Breaker::new(), successes_seen }
    }
}

#[derive(Debug)]
pub(super) struct BucketHealth {
    /// Open breakers of single folders.
    folders: Vec<Guard>,
    /// Covers all other keys.
    rest: Guard,
    /// The folder that contains every failure since the last success of `rest`.
    suspect: Option<String>,
    /// Breakers of single objects, which apply in addition.
    pub(super) objects: FailingObjects,
    /// For retries after failures, and for hedged requests.
    pub(super) retries: RepetitionBudget,
    /// For retries after throttling.
    pub(super) throttled_retries: RepetitionBudget,
}

impl BucketHealth {
    /// `successes` is the origin's count so far.
    pub(super) fn new(successes: u64) -> BucketHealth {
        BucketHealth {
            folders: Vec::new(),
            rest: Guard::new(successes),
            suspect: None,
            objects: FailingObjects::default(),
            retries: RepetitionBudget::new(),
            throttled_retries: RepetitionBudget::with_reserve(THROTTLED_RETRIES_SAVED_MAX),
        }
    }

    /// The breaker that covers a folder.
    pub(super) fn breaker(&mut self, folder: &str) -> &mut Breaker {
        match self.position(folder) {
            Some(index) => &mut self.folders[index].breaker,
            None => &mut self.rest.breaker,
        }
    }

    fn position(&self, folder: &str) -> Option<usize> {
        self.folders.iter().position(|guard| folder.starts_with(&guard.folder))
    }

    /// Records the end of a request, and counts a success in the origin's `successes`.
    pub(super) fn settle(
        &mut self,
        (folder, ending): (&str, Ending),
        successes: &mut u64,
        now: Monotonic,
        rng: &mut Rng,
    ) -> Effect {
        let index = self.position(folder);
        let guard = index.map_or(&mut self.rest, |index| &mut self.folders[index]);
        if !guard.breaker.is_current(ending.pass) {
            return Effect::default();
        }
        let change = guard.breaker.settle(ending.pass, ending.verdict, now, rng);
        let is_success = ending.verdict == Verdict::Well;
        let is_failure = matches!(ending.verdict, Verdict::Ill | Verdict::Silent);
        let is_rejecting = is_failure && !guard.breaker.is_closed();
        let suggests_outage = is_rejecting && guard.successes_seen == *successes;
        *successes += u64::from(is_success);
        if is_success || is_rejecting {
            guard.successes_seen = *successes;
        }
        if index.is_none() && is_success {
            self.suspect = None;
        } else if index.is_none() && is_failure {
            let folder = if ending.has_response { folder } else { "" };
            let common = common_folder(folder, self.suspect.as_deref().unwrap_or(folder));
            self.suspect = Some(common.to_owned());
        }
        let change = change.map(|change| match (change, index) {
            (Change::Opened, _) => (change, self.confine(*successes)),
            (Change::Closed, Some(index)) => (change, self.folders.remove(index).folder),
            (Change::Closed, None) => (change, String::new()),
        });
        Effect { change, is_success, suggests_outage }
    }

    /// Confines the breaker that has just opened to the folder of its failures, and returns that folder.
    fn confine(&mut self, successes: u64) -> String {
        let folder = self.suspect.take().unwrap_or_default();
        if !folder.is_empty() {
            if self.folders.len() == FAILING_FOLDERS_MAX {
                self.folders.remove(0);
            }
            let opened = std::mem::replace(&mut self.rest, Guard::new(successes));
            self.folders.push(Guard { folder: folder.clone(), ..opened });
        }
        folder
    }
}
