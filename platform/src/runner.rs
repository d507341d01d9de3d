//! Runs one attempt of a job: prepares its code and credentials, starts the harness in a sandbox, and logs its reports.
//! Jobs come through [`run`]. A check builds an [`Attempt`] itself, and has no job. Replicas use [`Program`] and [`Access`].

mod access;
mod assignment;
mod bundles;
mod cache;
mod code;
mod dependencies;
pub mod keys;
mod machine;
mod runtimes;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::TryFutureExt;
use nilas_config::duration_text;
use nilas_launcher::{Launcher, Spec, kubernetes};
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;

pub use self::access::{Access, credentials, credentials_for, host_and_port, table_modes};
pub use self::cache::INSIDE;
pub use self::code::{Code, search_path};
use self::machine::Machine;
pub use self::machine::routes;
use self::runtimes::Runtimes;
use crate::error::ApiError;
use crate::harness::{self, Assignment, Failure, Report};
use crate::jobs::{Job, Outcome};
use crate::logs::{self, Kind, Log};
use crate::platform::Platform;
use crate::pods;
use crate::record::Placement;
use crate::registry::Deployed;
use crate::semaphores::Semaphores;
use crate::services::capacity::{Demand, Reservation, WAITING_FOR_ROOM};
use crate::workers::Workers;

/// A sandbox's exit code is this plus the signal that ended it.
const SIGNAL_CODE_BASE: i32 = 128;

/// What all runs of this process share.
pub struct Runner {
    machine: Arc<Machine>,
    /// Found at the first run.
    runtimes: OnceCell<Runtimes>,
    /// The directory of the code cache.
    cache: PathBuf,
    /// A lock for each bundle that this process is building. It only saves work.
    bundles: Semaphores,
}

impl Runner {
    /// Fails if `platform.sandbox` requires a sandbox that the machine cannot provide.
    pub async fn new(platform: &Platform) -> Result<Runner, String> {
        let path = platform.settings.path.as_ref();
        let path = path.ok_or("workers need a directory for their code; set platform.path")?;
        let machine = Machine::new(platform, &path.join("sandboxes")).await?;
        let cache = cache::create(&path.join("code"))
            .map_err(|error| format!("cannot use {} (platform.path): {error}", path.display()))?;
        Ok(Runner { machine, runtimes: OnceCell::new(), cache, bundles: Default::default() })
    }

    pub async fn launcher(
        &self,
        workers: &Workers,
        placement: Placement,
    ) -> Result<Launcher, String> {
        Ok(match placement {
            Placement::Local => Launcher::Local(self.machine.launcher().await?.clone()),
            Placement::Kubernetes => Launcher::Kubernetes(pods::launcher(workers).await?.clone()),
        })
    }

    /// Fails if nothing may run on this machine.
    pub fn check_local(&self) -> Result<(), String> {
        self.machine.check()
    }

    async fn runtimes(&self) -> &Runtimes {
        self.runtimes.get_or_init(Runtimes::find).await
    }

    /// Shows a sandbox the machine's interpreters, and hides the platform's own files.
    async fn add_system(&self, spec: &mut Spec) {
        self.hide_own_files(spec);
        self.runtimes().await.add_to(spec);
    }

    pub fn hide_own_files(&self, spec: &mut Spec) {
        spec.hidden.clone_from(&self.machine.private_paths);
    }

    /// Starts plain child processes.
    pub fn plain_launcher(&self) -> &nilas_launcher::sandbox::Launcher {
        &self.machine.plain
    }
}

/// A deployment's code on its way into a sandbox.
pub struct Program<'a> {
    pub workers: &'a Workers,
    pub deployed: &'a Deployed,
    /// Gets the output of the installers and of a run.
    pub log: &'a Log,
    /// Kills them.
    pub stop: &'a CancellationToken,
}

/// One execution of a deployment's program.
pub struct Attempt<'a> {
    pub workers: &'a Workers,
    pub deployed: &'a Deployed,
    pub run_id: i64,
    /// Counted from 1.
    pub number: i64,
    /// The trigger's identity, which all attempts share.
    pub identity: &'a str,
    /// The subject of its credentials.
    pub subject: &'a str,
    pub event: &'a str,
    /// A URL that replaces those of `nilas-query` and the platform.
    pub proxy: Option<&'a str>,
    pub log: &'a Log,
    /// Kills the program.
    pub stop: &'a CancellationToken,
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        Self::retryable(error.message)
    }
}

/// Runs a claimed job. Its log is stored before this returns, so whoever sees the outcome can read all of it.
pub async fn run(workers: &Arc<Workers>, job: &Job, stop: CancellationToken) -> Outcome {
    let deployed: Deployed = match serde_json::from_value(job.record.clone()) {
        Ok(deployed) => deployed,
        Err(error) => {
            return Outcome::Failed(format!("cannot read the record ({error}); deploy it again"));
        }
    };
    let (log, entries) = Log::new();
    let execute = async move {
        let attempt = Attempt {
            workers,
            deployed: &deployed,
            run_id: job.run.job,
            number: job.run.generation,
            identity: &job.identity,
            subject: &job.run.to_string(),
            event: &job.event,
            proxy: None,
            log: &log,
            stop: &stop,
        };
        log.write(Kind::Start, format!("revision {}", job.revision)).await;
        let result = keys::check_retry(&attempt).and_then(|()| attempt.execute()).await;
        match &result {
            Ok(()) => log.write(Kind::End, "succeeded").await,
            Err(failure) => log.write(Kind::Error, &failure.message).await,
        }
        result
    };
    match tokio::join!(execute, logs::store(workers, &job.run, entries)).0 {
        Ok(()) => Outcome::Succeeded,
        Err(Failure { message, is_fatal: true }) => Outcome::Fatal(message),
        Err(Failure { message, is_fatal: false }) => Outcome::Failed(message),
    }
}

impl Attempt<'_> {
    /// Runs the program and commits its outputs.
    pub async fn execute(&self) -> Result<(), Failure> {
        let Attempt { workers, deployed, log, stop, .. } = *self;
        let program = Program { workers, deployed, log, stop };
        let mut spec = Spec::default();
        let mut _reservation = None;
        let prepare = async {
            match deployed.record.placement {
                Placement::Local => _reservation = Some(self.reserve().await?),
                Placement::Kubernetes => self.prepare_pod(&mut spec).await,
            }
            // The credentials come second, since an installation can take longer than they last.
            let code = program.add_code(&mut spec).await?;
            assignment::build(self, &code, &mut spec).await.map(|assignment| (assignment, code))
        };
        let prepared = stop.run_until_cancelled(Box::pin(prepare)).await;
        let (assignment, _code) = prepared.ok_or_else(stopped)??;
        program.supervise(spec, &assignment, deployed.record.timeout()).await
    }

    /// The wait does not count towards the timeout.
    async fn reserve(&self) -> Result<Reservation, Failure> {
        let (capacity, record) = (&self.workers.capacity, &self.deployed.record);
        let demand = Demand::of(self.workers, record).map_err(Failure::retryable)?;
        if let Some(reservation) = capacity.try_reserve(&demand) {
            return Ok(reservation);
        }
        self.log.write(Kind::Warning, WAITING_FOR_ROOM).await;
        Ok(capacity.reserve(&demand).await)
    }

    async fn prepare_pod(&self, spec: &mut Spec) {
        let record = &self.deployed.record;
        spec.name = format!("{}/{}/{}", record.name, self.run_id, self.number);
        spec.pod = pods::options(record, self.log.warner());
        spec.pod.run = Some((self.run_id, self.number));
        spec.pod.wait_max = Some(record.timeout());
        pods::leftovers::await_runs(self.workers, &record.name).await;
    }
}

impl Program<'_> {
    async fn launcher(&self) -> Result<Launcher, Failure> {
        let launcher = self.workers.runner.launcher(self.workers, self.deployed.record.placement);
        launcher.await.map_err(Failure::retryable)
    }

    /// Starts the harness and follows it to its end.
    async fn supervise(
        &self,
        mut spec: Spec,
        assignment: &Assignment,
        timeout: Duration,
    ) -> Result<(), Failure> {
        let launcher = self.launcher().await?;
        let is_pod = matches!(launcher, Launcher::Kubernetes(_));
        spec.pod.lifetime = Some(timeout + kubernetes::START_TIME_MAX);
        spec.command = vec![launcher.program().into(), harness::COMMAND.into()];
        spec.input = serde_json::to_string(assignment).map_err(std::io::Error::from)? + "\n";
        let mut sandbox = if is_pod {
            let started = self.stop.run_until_cancelled(launcher.start(spec)).await;
            started.ok_or_else(stopped)?.map_err(|error| Failure::retryable(error.to_string()))?
        } else {
            launcher.start(spec).await?
        };
        // Whatever is not a report comes from runc, the parent or the cluster.
        let mut diagnostic = String::new();
        let reports = async {
            loop {
                let line = sandbox.next_line().await?;
                match serde_json::from_str(&line) {
                    Ok(Report::Entry(kind, message)) => self.log.write(kind, message).await,
                    Ok(Report::Finished(result)) => return Some(result),
                    Err(_) => diagnostic = line,
                }
            }
        };
        let interruption = tokio::select! {
            result = reports => match result {
                // The parent removes the sandbox, and the result need not wait for that.
                Some(result) => return result,
                None => None,
            },
            () = self.stop.cancelled() => Some(stopped()),
            () = tokio::time::sleep(timeout) => Some(Failure::retryable(format!(
                "the program was killed at its timeout of {}; raise `timeout` in deployment.toml \
                 if it needs longer",
                duration_text(timeout)
            ))),
        };
        let status = sandbox.stop().await;
        if let Some(failure) = interruption {
            return Err(failure);
        }
        if is_pod && !diagnostic.is_empty() {
            return Err(Failure::retryable(diagnostic));
        }
        let status = status?;
        Err(match status.code() {
            Some(code) if code > SIGNAL_CODE_BASE => Failure::killed(code - SIGNAL_CODE_BASE),
            _ => Failure::retryable(
                format!("the sandbox ended early ({status}) {diagnostic}").trim_end(),
            ),
        })
    }
}

fn stopped() -> Failure {
    Failure::retryable(
        "the run was stopped: it was cancelled, its lease was lost, or the \
         platform is shutting down",
    )
}
