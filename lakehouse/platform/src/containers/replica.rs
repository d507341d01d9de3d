//! The life of one replica: it reserves room, starts, serves, may be frozen and thawed, and ends.
//!
//! It leaves the fleet only after its processes have ended, so that a stateful successor cannot overlap it.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use nilas_launcher::{Handle, Instance, Launcher, Suspension};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::fleet::{Phase, Replica, ceilings, is_stateful, settings};
use super::health;
use super::home::{self, Home};
use super::launch::{self, Launch, Registration};
use super::service::{Endpoint, Service};
use super::sizing::Size;
use crate::containers::Containers;
use crate::shared::id::random_id;
use crate::shared::logins;
use crate::shared::logs::{Kind, ServiceLog};
use crate::shared::record::Placement;
use crate::shared::registry::Revision;

/// The time between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_secs(10);
/// After this, the rest of a terminated replica's output is not awaited.
const EXIT_WAIT_MAX: Duration = Duration::from_secs(20);
/// The exit code after SIGKILL, which is how the kernel enforces `memory`.
const KILLED: i32 = 137;
const ID_DIGITS: usize = 12;

/// What the parts of a replica's task share.
pub(super) struct Task {
    pub containers: Arc<Containers>,
    pub service: Arc<Service>,
    pub number: u64,
    pub log: ServiceLog,
    id: String,
    home: Home,
}

struct Started {
    launcher: Launcher,
    instance: Instance,
    size: Size,
    /// Masks the replica's secrets.
    output: ServiceLog,
    registration: Registration,
}

enum End {
    Stopped,
    Checkpointed,
    /// Without being asked to.
    Exited,
    Failed(String),
}

pub(super) async fn run(containers: Arc<Containers>, service: Arc<Service>, number: u64) {
    let revision = service.state().fleet.find(number).map(|it| Arc::clone(&it.revision));
    let revision = revision.expect("only its own task removes a replica");
    let home = Home::new(&containers, &service.name);
    // A restored process still has the token that was made for its ID.
    let id = home.suspended_id(&revision).unwrap_or_else(|| random_id()[..ID_DIGITS].to_owned());
    let log = ServiceLog::new(&containers.context, &service.name, &id, &[]);
    let task = Task { containers, service, number, log, id, home };
    task.with(|replica| replica.id.clone_from(&task.id));
    let started = tokio::select! {
        started = Box::pin(task.start(&revision)) => Some(started),
        _ = task.until(|it| it.phase == Phase::Stopping) => None,
    };
    let result = match started {
        Some(Ok(started)) => task.supervise(started).await,
        Some(Err(cause)) => Err(cause),
        None => Ok(()),
    };
    if let Err(cause) = &result {
        tracing::warn!(
            container = task.service.name,
            replica = task.id,
            "a replica failed: {cause}"
        );
        if task.with(|it| it.phase <= Phase::Starting) {
            task.service.state().counters.failed_starts += 1;
        }
    }
    task.service.update(|fleet| fleet.remove(number, result.err(), Instant::now()));
}

impl Task {
    /// Reads or changes the replica under the lock.
    pub(crate) fn with<T>(&self, access: impl FnOnce(&mut Replica) -> T) -> T {
        let fleet = &mut self.service.state().fleet;
        access(fleet.find(self.number).expect("only its own task removes a replica"))
    }

    pub(crate) fn revision(&self) -> Arc<Revision> {
        self.with(|it| Arc::clone(&it.revision))
    }

    /// Waits for a condition, and returns the phase in which it held.
    pub(crate) async fn until(&self, condition: impl Fn(&Replica) -> bool) -> Phase {
        let mut changes = self.service.controlled.subscribe();
        loop {
            if let Some(phase) = self.with(|it| condition(it).then_some(it.phase)) {
                return phase;
            }
            let _ = changes.changed().await;
        }
    }

    /// Changes the phase, unless the controller has done so first.
    pub(crate) fn advance(&self, from: Phase, to: Phase) {
        self.service.update(|fleet| {
            if let Some(replica) = fleet.find(self.number).filter(|it| it.phase == from) {
                replica.enter(to, Instant::now());
            }
        });
    }

    fn log_failure(&self, cause: String) -> String {
        self.log.write(Kind::Error, &cause);
        cause
    }

    async fn start(&self, revision: &Arc<Revision>) -> Result<Started, String> {
        let (containers, name) = (&self.containers, &self.service.name);
        let logged = |cause| self.log_failure(cause);
        self.log.write(Kind::Start, &format!("revision {}", revision.revision));
        let placement = revision.record.placement;
        let launcher = containers.runner.launcher(containers, placement).await.map_err(logged)?;
        if is_stateful(revision) && placement == Placement::Local {
            self.home.claim(containers, revision).await.map_err(logged)?;
        }
        let (size, revision) = Size::reserve(self).await.map_err(logged)?;
        let Launch { mut spec, log, registration } =
            launch::prepare(containers, &revision, &self.id).await?;
        if is_stateful(&revision) {
            spec.name.clone_from(name);
            spec.home = Some(self.home.path.clone());
            spec.volume = settings(&revision).volume.as_ref().map(Into::into);
            spec.snapshot = Some(home::snapshot_label(&revision, &self.id));
        } else {
            spec.name = format!("{name}-{}", self.id);
        }
        let instance = launcher.start(spec).await;
        let instance = instance.map_err(|it| logged(format!("it cannot be started: {it}")))?;
        Ok(Started { launcher, instance, size, output: log, registration })
    }

    /// Logs the output while the instance serves, and returns when it is gone.
    async fn supervise(&self, started: Started) -> Result<(), String> {
        let Started { launcher, mut instance, mut size, output, registration } = started;
        let port = settings(&self.revision()).port;
        let endpoint = Arc::new(Endpoint { handle: instance.handle(), port, pool: Arc::default() });
        self.with(|replica| replica.endpoint = Some(Arc::clone(&endpoint)));
        let exited = CancellationToken::new();
        let read_output = async {
            while let Some(Some(line)) = exited.run_until_cancelled(instance.next_line()).await {
                output.line(&line);
            }
            exited.cancel();
        };
        let control = async {
            let end = tokio::select! {
                biased;
                never = self.follow_eviction(&endpoint.handle) => match never {},
                end = self.serve(&launcher, &endpoint, &mut size, &exited) => end,
            };
            self.service.update(|fleet| fleet.mark_unhealthy(self.number, Instant::now()));
            endpoint.pool.close().await;
            if matches!(end, End::Stopped | End::Failed(_))
                && self.terminate(&endpoint.handle).await
            {
                let _ = timeout(EXIT_WAIT_MAX, exited.cancelled()).await;
            }
            exited.cancel();
            end
        };
        let ((), end) = tokio::join!(read_output, control);
        let status = instance.stop().await;
        drop((registration, size));
        match end {
            End::Stopped => self.log.write(Kind::End, "stopped"),
            End::Checkpointed => {
                self.log.write(Kind::End, "suspended; its memory is in a snapshot")
            }
            End::Exited if self.with(|it| it.is_evicted) => self.log.write(Kind::End, "evicted"),
            End::Exited => {
                return Err(self.log_failure(describe_exit(status, &output.last_lines())));
            }
            End::Failed(cause) => return Err(self.log_failure(cause)),
        }
        Ok(())
    }

    async fn follow_eviction(&self, handle: &Handle) -> Infallible {
        let reason = handle.evicted().await;
        self.with(|replica| replica.is_evicted = true);
        self.service.needs_control.notify_one();
        self.log.write(Kind::Warning, &format!("its Pod gets no more requests: {reason}"));
        std::future::pending().await
    }

    /// Returns whether SIGTERM was sent.
    async fn terminate(&self, handle: &Handle) -> bool {
        let unfinished = self.with(|it| it.in_flight);
        if unfinished > 0 {
            let requests = nilas_base::counted(unfinished as u64, "request");
            self.log.write(Kind::Warning, &format!("stopping with {requests} still in flight"));
        }
        handle.terminate(GRACE).await.is_ok()
    }

    /// Each round lasts from a start or thaw until the next thaw.
    async fn serve(
        &self,
        launcher: &Launcher,
        endpoint: &Endpoint,
        size: &mut Size,
        exited: &CancellationToken,
    ) -> End {
        let handle = &endpoint.handle;
        loop {
            let ordered = tokio::select! {
                biased;
                () = exited.cancelled() => return End::Exited,
                phase = self.until(|it| matches!(it.phase, Phase::Suspending | Phase::Stopping)) => phase,
                cause = health::watch(self, endpoint) => return End::Failed(cause),
                never = size.follow_use(self, handle) => match never {},
            };
            if ordered == Phase::Stopping {
                return End::Stopped;
            }
            endpoint.pool.close().await;
            size.measure(self, handle).await;
            let method = self.suspend(launcher.suspension().await, handle, size).await;
            let version = self.with(|it| it.version);
            if let Some(version) = self.service.state().fleet.version(version) {
                version.suspension = Some(method);
            }
            let asleep = match method {
                Suspension::Snapshot => return End::Checkpointed,
                Suspension::Freeze => Phase::Frozen,
                Suspension::None => Phase::Idle,
            };
            if asleep == Phase::Frozen {
                size.release_cpu(self);
                // On the machine's network, freezing has not closed its connections.
                logins::end_sessions(&self.containers, &self.revision().record);
            }
            self.advance(Phase::Suspending, asleep);
            let ordered = tokio::select! {
                biased;
                () = exited.cancelled() => return End::Exited,
                phase = self.until(|it| it.phase != asleep) => phase,
                never = size.follow_use(self, handle), if asleep == Phase::Idle => match never {},
            };
            if ordered == Phase::Stopping {
                return End::Stopped;
            }
            if asleep == Phase::Frozen
                && let Err(error) = handle.thaw().await
            {
                return End::Failed(format!("it cannot be thawed, so its memory is lost: {error}"));
            }
        }
    }

    /// Tries the best method first, and returns the one that worked.
    async fn suspend(&self, best: Suspension, handle: &Handle, size: &Size) -> Suspension {
        let warn = |message: String| self.log.write(Kind::Warning, &message);
        // A restore gets the newest ceilings, in which the memory might not fit.
        if best == Suspension::Snapshot && size.applied == ceilings(&self.revision()) {
            match handle.checkpoint(&home::snapshot_label(&self.revision(), &self.id)).await {
                Ok(()) => return Suspension::Snapshot,
                Err(error) => {
                    warn(format!("the snapshot failed, so it is frozen instead: {error}"))
                }
            }
        }
        if best != Suspension::None {
            match handle.freeze().await {
                Ok(()) => return Suspension::Freeze,
                Err(error) => warn(format!("it cannot be frozen, so it keeps running: {error}")),
            }
        }
        Suspension::None
    }
}

fn describe_exit(status: io::Result<std::process::ExitStatus>, last_lines: &[String]) -> String {
    let exit = match status.map(|it| it.code()) {
        Ok(Some(KILLED)) => "it was killed, perhaps for exceeding `memory`".to_owned(),
        Ok(Some(code)) => format!("it exited with code {code}"),
        Ok(None) => "it was killed".to_owned(),
        Err(error) => format!("it was lost ({error})"),
    };
    match last_lines {
        [] => exit,
        lines => format!("{exit}; its last output was: {}", lines.join(" / ")),
    }
}
