//! Interprets a Pod's status. Only the main container counts, since a cluster may inject sidecars that never end.

use std::net::IpAddr;

use serde_json::Value;

use super::api::{items, text};
use super::manifest::CONTAINER;

/// Reasons of a waiting container with which its start has failed.
const FAILURES: [&str; 6] = [
    "ErrImagePull",
    "ImagePullBackOff",
    "ErrImageNeverPull",
    "InvalidImageName",
    "CreateContainerError",
    "RunContainerError",
];

/// How far a Pod's start has come.
pub(super) enum Progress {
    Starting,
    /// It waits for something that may yet happen, such as a new node.
    Delayed(String),
    Failed(String),
    /// It may also have ended since.
    Started,
}

/// What was last seen of a Pod.
#[derive(Default)]
pub(super) struct Status {
    /// Null until the Pod has been seen.
    pub pod: Value,
    pub is_gone: bool,
    /// It should have been gone for a while, so its node or the API server is unreachable.
    pub is_overdue: bool,
}

impl Status {
    pub(super) fn container(&self) -> &Value {
        let mut containers = items(&self.pod["status"]["containerStatuses"]);
        containers.find(|it| it["name"] == CONTAINER).unwrap_or(&Value::Null)
    }

    pub(super) fn condition(&self, kind: &str) -> &Value {
        let mut conditions = items(&self.pod["status"]["conditions"]);
        conditions.find(|it| it["type"] == kind).unwrap_or(&Value::Null)
    }

    pub(super) fn termination(&self) -> &Value {
        &self.container()["state"]["terminated"]
    }

    pub(super) fn uid(&self) -> &str {
        text(&self.pod["metadata"]["uid"])
    }

    /// Present once anyone has deleted the Pod.
    pub(super) fn grace_seconds(&self) -> Option<u64> {
        self.pod["metadata"]["deletionGracePeriodSeconds"].as_u64()
    }

    /// A kubelet that shuts down deletes nothing. Any other disruption may be called off before the deletion.
    pub(super) fn is_terminating(&self) -> bool {
        let disruption = self.condition("DisruptionTarget");
        self.grace_seconds().is_some()
            || (disruption["status"] == "True" && disruption["reason"] == "TerminationByKubelet")
    }

    pub(super) fn has_ended(&self) -> bool {
        let is_finished = matches!(text(&self.pod["status"]["phase"]), "Succeeded" | "Failed");
        is_finished || self.is_gone || self.is_overdue || self.termination().is_object()
    }

    /// After the end, the address may belong to another Pod.
    pub(super) fn address(&self) -> Option<IpAddr> {
        text(&self.pod["status"]["podIP"]).parse().ok().filter(|_| !self.has_ended())
    }

    pub(super) fn progress(&self) -> Progress {
        let (state, scheduled) = (&self.container()["state"], self.condition("PodScheduled"));
        let waiting = &state["waiting"];
        if self.termination()["reason"] == "StartError" {
            Progress::Failed(explain(self.termination()))
        } else if self.termination().is_object() {
            Progress::Started
        } else if self.has_ended() {
            Progress::Failed(self.interruption().unwrap_or_else(|| "it has ended".to_owned()))
        } else if state["running"].is_object() && self.address().is_some() {
            Progress::Started
        } else if FAILURES.contains(&text(&waiting["reason"])) {
            Progress::Failed(explain(waiting))
        } else if waiting["message"].is_string() {
            Progress::Delayed(explain(waiting))
        } else if scheduled["status"] == "False" {
            Progress::Delayed(explain(scheduled))
        } else {
            Progress::Starting
        }
    }

    /// Why the Pod has ended, unless its program did so by itself.
    pub(super) fn interruption(&self) -> Option<String> {
        let disruption = self.condition("DisruptionTarget");
        if self.pod["status"]["reason"].is_string() {
            Some(explain(&self.pod["status"]))
        } else if disruption["status"] == "True" {
            Some(explain(disruption))
        } else if self.termination()["reason"] == "OOMKilled" {
            Some("it ran out of memory (OOMKilled); raise `memory`".to_owned())
        } else if self.is_gone || self.grace_seconds().is_some() {
            Some("it was deleted".to_owned())
        } else {
            None
        }
    }
}

/// The reason and message of a state, a condition or an event.
pub(super) fn explain(state: &Value) -> String {
    match text(&state["message"]).trim() {
        "" => text(&state["reason"]).to_owned(),
        message => format!("{}: {message}", text(&state["reason"])),
    }
}
