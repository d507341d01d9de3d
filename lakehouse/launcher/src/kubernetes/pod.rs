//! The life of one Pod. A task creates it, watches it and deletes it. That task outlives the [`Pod`], so neither a
//! cancelled start nor an outage of the API server leaves a Pod behind.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use futures::{AsyncBufReadExt, StreamExt};
use serde_json::Value;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::api::{self, Api, text};
use super::creation::Creation;
use super::manifest::{Manifests, START_LABEL};
use super::status::Status;
use super::{Handle, Launcher, Options, logs, random_id};
use crate::Spec;

/// A watch is renewed this often, which bounds the time that a dead connection goes unnoticed.
const WATCH_TIME: Duration = Duration::from_secs(60);
/// How long a Pod may remain after its grace period before nothing waits for it any more.
const OVERDUE_AFTER: Duration = Duration::from_secs(30);
/// How long the deletion of such a Pod is still tried.
const DELETION_TIME_MAX: Duration = Duration::from_secs(24 * 3600);
const WAITING_LINES_MAX: usize = 16;
/// The exit code of a container that was not seen to exit.
const KILLED: i64 = 128 + libc::SIGKILL as i64;

/// A started Pod. Dropping this deletes it.
pub struct Pod {
    tracker: Arc<Tracker>,
    handle: Handle,
    lines: mpsc::Receiver<String>,
    reader: JoinSet<()>,
}

impl Pod {
    pub(super) async fn start(launcher: &Launcher, spec: Spec) -> io::Result<Pod> {
        let start_id = random_id();
        let manifests = Manifests::new(launcher, &spec, &start_id)?;
        let tracker = Arc::new(Tracker {
            api: launcher.api.clone(),
            name: text(&manifests.pod["metadata"]["name"]).to_owned(),
            start_id,
            status: watch::Sender::default(),
            grace: watch::Sender::default(),
        });
        let (output, lines) = mpsc::channel(WAITING_LINES_MAX);
        let handle = Handle::new(Arc::clone(&tracker), &spec);
        let mut pod = Pod { tracker: Arc::clone(&tracker), handle, lines, reader: JoinSet::new() };
        let (report, started) = oneshot::channel();
        tokio::spawn(Arc::clone(&tracker).run(manifests, spec.pod, report));
        started.await.map_err(io::Error::other)?.map_err(|reason| {
            io::Error::other(format!("the Pod {} could not start: {reason}", tracker.name))
        })?;
        pod.reader.spawn(logs::copy(tracker, output));
        Ok(pod)
    }

    /// The next line of output, or `None` once the Pod has ended. It is cancel safe.
    /// If the cluster ended the Pod, the last line says why.
    pub async fn next_line(&mut self) -> Option<String> {
        self.lines.recv().await
    }

    /// Controls the Pod while its output is being read.
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Deletes the Pod and waits until it is gone. Fails if it may still be running.
    pub async fn stop(self) -> io::Result<ExitStatus> {
        self.tracker.terminate(Duration::ZERO);
        self.tracker.until(|status| status.is_gone || status.is_overdue).await;
        let status = self.tracker.status.borrow();
        let code = status.termination()["exitCode"].as_i64();
        if code.is_none() && !status.is_gone {
            return Err(io::Error::other(format!(
                "the Pod {} has not stopped; check its node and the Kubernetes API server",
                self.tracker.name
            )));
        }
        let code = u8::try_from(code.unwrap_or(KILLED)).unwrap_or(u8::MAX);
        Ok(ExitStatus::from_raw(i32::from(code) << 8))
    }
}

impl Drop for Pod {
    fn drop(&mut self) {
        self.tracker.terminate(Duration::ZERO);
    }
}

/// What the task shares with the Pod's users.
pub(super) struct Tracker {
    pub api: Api,
    pub name: String,
    /// Tells this Pod from others with its name, even if the response to its creation was lost.
    start_id: String,
    pub status: watch::Sender<Status>,
    /// The shortest grace period with which this process has asked to delete the Pod.
    grace: watch::Sender<Option<Duration>>,
}

impl Tracker {
    pub(super) fn owns(&self, pod: &Value) -> bool {
        pod["metadata"]["labels"][START_LABEL] == self.start_id
    }

    pub(super) fn terminate(&self, grace: Duration) {
        self.grace.send_if_modified(|current| {
            let is_shorter = current.is_none_or(|current| grace < current);
            if is_shorter {
                *current = Some(grace);
            }
            is_shorter
        });
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.grace.borrow().is_some()
    }

    pub(super) async fn until(&self, condition: impl Fn(&Status) -> bool) {
        let _ = self.status.subscribe().wait_for(condition).await;
    }

    async fn run(
        self: Arc<Self>,
        manifests: Manifests,
        options: Options,
        report: oneshot::Sender<Result<(), String>>,
    ) {
        let mut creation = Creation::new(&self, options);
        let created = creation.create(manifests).await;
        if !creation.may_exist {
            let _ = report.send(created);
            return;
        }
        let start = async {
            let _ = report.send(if created.is_ok() { creation.started().await } else { created });
        };
        let track = async {
            tokio::select! {
                () = self.watch_until_gone() => {}
                () = self.delete_on_request() => {}
                () = self.give_up() => tracing::warn!("the Pod {} could not be deleted", self.name),
            }
        };
        tokio::join!(start, track);
    }

    async fn watch_until_gone(&self) {
        let mut backoff = api::backoff();
        let mut is_reported = false;
        while !self.status.borrow().is_gone {
            match timeout(WATCH_TIME, self.watch()).await {
                Ok(Err(error)) if !is_reported => {
                    tracing::warn!("cannot watch the Pod {}, and trying again: {error}", self.name);
                    is_reported = true;
                }
                Ok(_) => sleep(backoff.advance()).await,
                Err(_) => backoff.reset(),
            }
        }
    }

    /// Reads the Pod and then its changes, until it is gone or the watch breaks.
    async fn watch(&self) -> io::Result<()> {
        let path = format!("pods?fieldSelector=metadata.name%3D{}", self.name);
        let list = self.api.get(&path).await?;
        self.observe(&list["items"][0], false);
        if self.status.borrow().is_gone {
            return Ok(());
        }
        let version = text(&list["metadata"]["resourceVersion"]);
        let path = format!("{path}&watch=true&resourceVersion={version}");
        let mut events = self.api.stream(&path).await?.lines();
        while !self.status.borrow().is_gone {
            let Some(line) = events.next().await else { break };
            let event: Value = serde_json::from_str(&line?)?;
            match text(&event["type"]) {
                "ADDED" | "MODIFIED" => self.observe(&event["object"], false),
                "DELETED" => self.observe(&event["object"], true),
                _ => break,
            }
        }
        Ok(())
    }

    fn observe(&self, pod: &Value, is_deleted: bool) {
        self.status.send_modify(|status| {
            status.is_gone = is_deleted || !self.owns(pod);
            if self.owns(pod) {
                status.pod = pod.clone();
            }
        });
    }

    /// It never returns, since a later request may shorten the grace period.
    async fn delete_on_request(&self) {
        self.until(|status| !status.uid().is_empty()).await;
        let uid = self.status.borrow().uid().to_owned();
        let (mut requests, mut backoff) = (self.grace.subscribe(), api::backoff());
        loop {
            let grace = *requests.borrow_and_update();
            if grace.is_some() && self.api.delete_pod(&self.name, &uid, grace).await.is_err() {
                sleep(backoff.advance()).await;
            } else {
                let _ = requests.changed().await;
            }
        }
    }

    /// A Pod on a lost node stays until that node is removed. Its users must not wait for that.
    async fn give_up(&self) {
        let mut requests = self.grace.subscribe();
        tokio::select! {
            _ = requests.wait_for(Option::is_some) => {}
            () = self.until(|status| status.grace_seconds().is_some()) => {}
        }
        let granted = self.status.borrow().grace_seconds().map(Duration::from_secs);
        let grace = self.grace.borrow().or(granted).unwrap_or_default();
        sleep(grace + OVERDUE_AFTER).await;
        self.status.send_modify(|status| status.is_overdue = true);
        sleep(DELETION_TIME_MAX).await;
    }
}
