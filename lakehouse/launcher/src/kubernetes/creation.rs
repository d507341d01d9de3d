//! Creates the objects of a Pod and waits for its container. Each step can be repeated after a lost response.
//! A full quota or cluster is waited for, since other Pods end and autoscalers add nodes. A failed pull is not.

use std::time::Duration;

use http::Method;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout, timeout_at};

use super::api::{self, Error, ErrorKind, items, text};
use super::manifest::Manifests;
use super::pod::Tracker;
use super::status::{Progress, explain};
use super::{Notify, Options, START_TIME_MAX};

/// Reasons may contain figures that keep changing.
const NOTICES_MAX: usize = 10;
/// A refusal this soon after a transient error is not final. An API server that restarts refuses until it has read its Roles.
const SETTLING_TIME: Duration = Duration::from_secs(15);

/// The deadlines of one start, and the delays that it has reported.
pub(super) struct Creation<'a> {
    tracker: &'a Tracker,
    began: Instant,
    wait_max: Duration,
    warn: Option<Notify>,
    reported: Vec<String>,
    /// Whether a request to create the Pod has been sent.
    pub may_exist: bool,
}

impl<'a> Creation<'a> {
    pub(super) fn new(tracker: &'a Tracker, options: Options) -> Self {
        Creation {
            tracker,
            began: Instant::now(),
            wait_max: options.wait_max.unwrap_or(START_TIME_MAX).min(START_TIME_MAX),
            warn: options.warn,
            reported: Vec::new(),
            may_exist: false,
        }
    }

    /// It gives up only between requests, so that no Pod appears after the tracker has looked for it.
    pub(super) async fn create(&mut self, mut manifests: Manifests) -> Result<(), String> {
        let mut backoff = api::backoff();
        let mut unsettled_until = self.began;
        loop {
            let Err(error) = self.create_missing(&mut manifests).await else {
                return Ok(());
            };
            if !matches!(error.kind, ErrorKind::Refused | ErrorKind::NotFound) {
                unsettled_until = Instant::now() + SETTLING_TIME;
            }
            if Instant::now() >= unsettled_until || self.began.elapsed() >= self.wait_max {
                return Err(error.message);
            }
            self.report(&error.message);
            tokio::time::sleep(backoff.advance()).await;
            if self.tracker.is_stopping() {
                return Err(error.message);
            }
        }
    }

    async fn create_missing(&mut self, manifests: &mut Manifests) -> api::Result<()> {
        let tracker = self.tracker;
        let (api, name) = (&tracker.api, &tracker.name);
        let pod = match api.find(&format!("pods/{name}")).await? {
            Some(pod) if tracker.owns(&pod) => pod,
            Some(earlier) => {
                api.delete_pod(name, text(&earlier["metadata"]["uid"]), None).await?;
                return Err(Error::unavailable("an earlier Pod with its name has not stopped yet"));
            }
            None => {
                if let Some(claim) = &manifests.claim {
                    self.create_claim(claim).await?;
                }
                manifests.pod["metadata"]["ownerReferences"] =
                    self.owners(&manifests.controller).await?;
                self.may_exist = true;
                api.send(Method::POST, "pods", &manifests.pod).await?
            }
        };
        let uid = &pod["metadata"]["uid"];
        let owners = json!([{"apiVersion": "v1", "kind": "Pod", "name": name, "uid": uid}]);
        for secret in &mut manifests.secrets {
            secret["metadata"]["ownerReferences"] = owners.clone();
            match api.send(Method::POST, "secrets", secret).await {
                Err(error) if error.kind != ErrorKind::Exists => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// `kubectl drain` refuses a Pod without a controller. The UID is read for each Pod, because the garbage collector
    /// would delete a Pod whose owner has been replaced.
    async fn owners(&self, controller: &Value) -> api::Result<Value> {
        let (api, name) = (&self.tracker.api, text(&controller["metadata"]["name"]));
        let path = format!("configmaps/{name}");
        let mut found = api.get(&path).await;
        if matches!(found, Err(Error { kind: ErrorKind::NotFound, .. })) {
            found = api.send(Method::POST, "configmaps", controller).await;
        }
        if matches!(found, Err(Error { kind: ErrorKind::Exists, .. })) {
            found = api.get(&path).await;
        }
        let owner = found?;
        Ok(json!([{
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "name": name,
            "uid": owner["metadata"]["uid"],
            "controller": true,
        }]))
    }

    async fn create_claim(&self, claim: &Value) -> api::Result<()> {
        let Tracker { api, name, .. } = self.tracker;
        match api.find(&format!("persistentvolumeclaims/{name}")).await? {
            Some(found) if found["metadata"]["deletionTimestamp"].is_string() => {
                Err(Error::unavailable("its claim is being deleted"))
            }
            Some(_) => Ok(()),
            None => {
                api.send(Method::POST, "persistentvolumeclaims", claim).await?;
                self.warn(&format!("its volume is the new, empty claim {name}"));
                Ok(())
            }
        }
    }

    pub(super) async fn started(mut self) -> Result<(), String> {
        let mut status = self.tracker.status.subscribe();
        loop {
            let progress = status.borrow_and_update().progress();
            match progress {
                Progress::Started => return Ok(()),
                Progress::Failed(reason) => return Err(reason),
                Progress::Delayed(reason) => {
                    self.report(&reason);
                    let left = self.wait_max.saturating_sub(self.began.elapsed());
                    if timeout(left, status.changed()).await.is_err() {
                        return Err(reason);
                    }
                }
                Progress::Starting => {
                    if timeout_at(self.began + START_TIME_MAX, status.changed()).await.is_err() {
                        let event = self.last_event().await;
                        return Err(format!("it was pending for {START_TIME_MAX:?} ({event})"));
                    }
                }
            }
        }
    }

    fn report(&mut self, reason: &str) {
        if self.reported.len() < NOTICES_MAX && !self.reported.iter().any(|it| it == reason) {
            self.warn(&format!("the Pod {} is waiting: {reason}", self.tracker.name));
            self.reported.push(reason.to_owned());
        }
    }

    fn warn(&self, message: &str) {
        if let Some(warn) = &self.warn {
            warn(message);
        }
    }

    /// Trouble with volumes or the network shows only in events.
    async fn last_event(&self) -> String {
        let uid = self.tracker.status.borrow().uid().to_owned();
        let path = format!("events?fieldSelector=involvedObject.uid%3D{uid}");
        match self.tracker.api.get(&path).await {
            Ok(events) => items(&events["items"])
                .max_by_key(|event| text(&event["lastTimestamp"]))
                .map_or_else(|| "it has no events".to_owned(), explain),
            Err(error) => error.message,
        }
    }
}
