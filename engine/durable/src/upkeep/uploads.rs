//! Finds out whether this node's uploads fail for a reason of its own, such as a key that may only read.
//!
//! A failed upload alone says little. The origin may be down, or refuse that one key to everybody, and then moving logs would
//! only do harm. So after repeated failures the node makes a test upload to the same place. If that fails, it asks another
//! member to make one, and then tries again itself. Only if the other's has succeeded between two failures of its own does
//! the node count as impaired. It stays so until a test of its own succeeds, or the cluster no longer uses the place.
//!
//! The test is a real PUT with a condition that cannot hold. The origin checks the node's rights before the condition, and no
//! object appears in anybody's listing. Where that gives no result, as while the origin throttles the other member's test,
//! the layout decides: both try to store it with the next revision.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use nilas_net::checksum::{Algorithm, checksum};
use nilas_origin::{OriginAnswer, OriginError, OriginRequest, OriginResult};
use serde::{Deserialize, Serialize};

use crate::objects::{is_rate_limited, set_body};
use crate::probe::fixed_key;
use crate::transport::v2;
use crate::{Condition, Local, Objects};

const TICK: Duration = Duration::from_millis(250);
/// The pause after a test that has found nothing, and between the tests of an impaired node.
const TEST_INTERVAL: Duration = Duration::from_secs(3);
/// Longer than a circuit breaker stays open.
const TEST_TIME_MAX: Duration = Duration::from_secs(10);
/// Several packets of the largest size.
static TEST_CONTENT: [u8; 32 << 10] = [0; _];
/// No object has this ETag.
const IMPOSSIBLE_ETAG: &str = "\"00000000000000000000000000000000\"";
/// The failures that lead to a test. The number doubles with each test that succeeds, or else a prefix that is refused to
/// everybody would keep the layout changing.
const FAILURES_MIN: u32 = 3;
const DOUBLINGS_MAX: u32 = 5;

/// Where an upload goes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Destination {
    Layout,
    Prefix { bucket: String, prefix: String },
}

/// How an upload has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Upload {
    Accepted,
    Failed,
    /// It says nothing about this node, as when it is throttled or loses a race.
    Undecided,
}

impl Upload {
    pub(crate) fn of(result: &OriginResult) -> Upload {
        match result {
            Ok(answer) => Upload::of_answer(answer),
            Err(error) if error.is_declined() => Upload::Undecided,
            Err(_) => Upload::Failed,
        }
    }

    pub(super) fn of_answer(answer: &OriginAnswer) -> Upload {
        match answer.status {
            200..300 => Upload::Accepted,
            404 | 409 | 412 => Upload::Undecided,
            _ if answer.is_throttled() || is_rate_limited(answer) => Upload::Undecided,
            _ => Upload::Failed,
        }
    }
}

/// The uploads of all shards that have failed since the last success at the same place.
#[derive(Default)]
pub(crate) struct FailedUploads {
    last: Option<Destination>,
    count: u32,
    /// The tests that have succeeded meanwhile.
    passed_tests: u32,
    /// Whether other members can upload where this node cannot.
    pub(super) is_own_fault: bool,
}

impl FailedUploads {
    pub(super) fn note(&mut self, upload: Upload, destination: impl FnOnce() -> Destination) {
        match upload {
            Upload::Failed => {
                self.last = Some(destination());
                self.count = self.count.saturating_add(1);
            }
            Upload::Accepted if self.last.as_ref().is_some_and(|last| *last == destination()) => {
                (self.last, self.count, self.passed_tests) = (None, 0, 0);
            }
            Upload::Accepted | Upload::Undecided => {}
        }
    }

    /// The place to test now, if any.
    fn take_due(&mut self) -> Option<Destination> {
        if self.count < FAILURES_MIN << self.passed_tests.min(DOUBLINGS_MAX) {
            return None;
        }
        self.count = 0;
        self.last.clone()
    }
}

pub(super) async fn watch(local: Rc<Local>) {
    let reactor = &local.shard.reactor;
    while local.shard.cluster.is_some() {
        reactor.sleep(TICK).await;
        let Some(suspected) = local.node.failed_uploads().take_due() else { continue };
        let Some(refused) = local.find_own_fault(suspected).await else {
            reactor.sleep(TEST_INTERVAL).await;
            continue;
        };
        local.node.failed_uploads().is_own_fault = true;
        loop {
            reactor.sleep(TEST_INTERVAL).await;
            if local.test_upload(&refused).await == Upload::Accepted || !local.is_in_use(&refused) {
                break;
            }
        }
        *local.node.failed_uploads() = FailedUploads::default();
    }
}

impl Local {
    /// Records the outcome of a write that this node has sent to the origin under its own identity.
    pub fn note_upload(&self, bucket: &str, key: &str, result: &OriginResult) {
        self.note_upload_outcome(bucket, key, Upload::of(result));
    }

    pub(crate) fn note_upload_outcome(&self, bucket: &str, key: &str, upload: Upload) {
        let destination = || {
            let folder = key.rfind('/').map_or("", |slash| &key[..=slash]);
            let view = self.view();
            let prefix = view.layout.policy(bucket, key).map_or(folder, |policy| &policy.prefix);
            Destination::Prefix { bucket: bucket.to_owned(), prefix: prefix.to_owned() }
        };
        self.node.failed_uploads().note(upload, destination);
    }

    /// Whether the cluster may still upload to a place.
    fn is_in_use(&self, destination: &Destination) -> bool {
        let layout = &self.view().layout;
        let Destination::Prefix { bucket, prefix } = destination else {
            return !layout.logs.is_empty();
        };
        let mut names = layout.logs.values().filter_map(|log| log.name.as_ref());
        layout.policy(bucket, prefix).is_some()
            || names.any(|log| log.name.split('/').next() == Some(bucket))
    }

    /// A place to which another member can upload and this node cannot.
    async fn find_own_fault(self: &Rc<Self>, suspected: Destination) -> Option<Destination> {
        let mut places = vec![suspected, Destination::Layout];
        places.dedup();
        for place in places {
            let member = self.draw_fit_member().filter(|_| self.is_in_use(&place))?;
            match self.test_upload(&place).await {
                Upload::Accepted => {
                    self.node.failed_uploads().passed_tests += 1;
                    return None;
                }
                Upload::Undecided => return None,
                Upload::Failed => {}
            }
            let request = v2::Request::TestUpload(place.clone());
            let response = self.send_v2_to_member(&member, None, request, 2 * TEST_TIME_MAX).await;
            if matches!(response, Ok(v2::Response::Done)) {
                return (self.test_upload(&place).await == Upload::Failed).then_some(place);
            }
        }
        None
    }

    fn draw_fit_member(&self) -> Option<String> {
        let view = self.view();
        let others = view.directory.nodes.iter().filter(|node| {
            !node.is_self
                && node.is_responsive
                && node.holder().is_some()
                && self.impairment_of(&node.name).is_none()
        });
        let others: Vec<_> = others.collect();
        others.get(self.random() as usize % others.len().max(1)).map(|node| node.name.clone())
    }

    /// Only for the first shard.
    pub(crate) async fn test_upload(self: &Rc<Self>, destination: &Destination) -> Upload {
        let Destination::Prefix { bucket, prefix } = destination else {
            return self.rewrite_layout().await;
        };
        if self.check_bucket(bucket).is_err() {
            return Upload::Undecided;
        }
        let key = fixed_key(prefix, self.node.superblock.store);
        let result = self.shard.reactor.timeout(TEST_TIME_MAX, self.send_test(bucket, &key)).await;
        let Ok(result) = result else { return Upload::Failed };
        let upload = Upload::of(&result);
        match result {
            Ok(answer) if answer.error_code() == Some("NoSuchBucket") => Upload::Undecided,
            Ok(answer) if matches!(answer.status, 404 | 412) => Upload::Accepted,
            // Some origins ignore the condition on a missing key. Policies refuse those, but named logs do not.
            Ok(_) if upload == Upload::Accepted => {
                if let Err(error) = Objects::new(self, bucket).delete(&key).await {
                    tracing::warn!("a test upload has left {bucket}/{key} behind: {error}");
                }
                upload
            }
            _ => upload,
        }
    }

    /// Waits for the circuit breaker, which stays open for some seconds after an outage of all members has ended.
    async fn send_test(&self, bucket: &str, key: &str) -> OriginResult {
        let md5 = checksum(Algorithm::Md5, &TEST_CONTENT);
        loop {
            let mut request = OriginRequest::for_object(Method::PUT, bucket, key);
            let content = Bytes::from_static(&TEST_CONTENT);
            set_body(&mut request, content, &md5, Condition::Matches(IMPOSSIBLE_ETAG));
            match self.ask_origin(request).await {
                Err(OriginError::Resting { .. }) => self.shard.reactor.sleep(TICK).await,
                result => return result,
            }
        }
    }
}
