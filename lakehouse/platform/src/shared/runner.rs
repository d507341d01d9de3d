//! Prepares a deployment's code and credentials, starts the harness in a sandbox, and logs its reports.
//! Both attempts of jobs and replicas use [`Program`] and [`Access`].

mod access;
mod bundles;
mod cache;
mod code;
mod dependencies;
mod installer_ports;
mod machine;
mod manifests;
mod packages;
mod runtimes;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nilas_config::duration_text;
use nilas_launcher::{Launcher, Spec, kubernetes};
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;

pub(crate) use self::access::{
    Access, credentials, credentials_for, file_grants, host_and_port, table_modes,
};
pub(crate) use self::bundles::remove_unused_bundles;
pub(crate) use self::cache::INSIDE;
pub(crate) use self::code::{Code, search_path};
use self::machine::Machine;
pub(crate) use self::machine::routes;
use self::runtimes::Runtimes;
use crate::shared::error::{ApiError, ErrorKind};
use crate::shared::harness::{self, Assignment, Failure, MergedKeys, Report};
use crate::shared::logs::Log;
use crate::shared::platform::Platform;
use crate::shared::record::Placement;
use crate::shared::registry::Deployed;
use crate::shared::semaphores::Semaphores;
use crate::shared::{Context, pods};

/// A sandbox's exit code is this plus the signal that ended it.
const SIGNAL_CODE_BASE: i32 = 128;

/// What all runs of this process share.
pub(crate) struct Runner {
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
    pub(crate) async fn new(platform: &Platform) -> Result<Runner, String> {
        let path = platform.settings.path.as_ref();
        let path = path.ok_or("workers need a directory for their code; set platform.path")?;
        let machine = Machine::new(platform, &path.join("sandboxes")).await?;
        let cache = cache::create(&path.join("code"))
            .map_err(|error| format!("cannot use {} (platform.path): {error}", path.display()))?;
        Ok(Runner { machine, runtimes: OnceCell::new(), cache, bundles: Default::default() })
    }

    pub(crate) async fn launcher(
        &self,
        context: &Context,
        placement: Placement,
    ) -> Result<Launcher, String> {
        Ok(match placement {
            Placement::Local => Launcher::Local(self.machine.launcher().await?.clone()),
            Placement::Kubernetes => Launcher::Kubernetes(pods::launcher(context).await?.clone()),
        })
    }

    /// Fails if nothing may run on this machine.
    pub(crate) async fn check_local(&self) -> Result<(), String> {
        self.machine.launcher().await.map(drop)
    }

    async fn runtimes(&self) -> &Runtimes {
        self.runtimes.get_or_init(Runtimes::find).await
    }

    /// Shows a sandbox the machine's interpreters, and hides the platform's own files.
    async fn add_system(&self, spec: &mut Spec) {
        self.hide_own_files(spec);
        self.runtimes().await.add_to(spec);
    }

    pub(crate) fn hide_own_files(&self, spec: &mut Spec) {
        spec.hidden.clone_from(&self.machine.private_paths);
    }

    /// Starts plain child processes.
    pub(crate) fn plain_launcher(&self) -> &nilas_launcher::sandbox::Launcher {
        &self.machine.plain
    }
}

/// A deployment's code on its way into a sandbox.
pub(crate) struct Program<'a> {
    pub context: &'a Context,
    pub deployed: &'a Deployed,
    /// Gets the output of the installers and of a run.
    pub log: &'a Log,
    /// Kills them.
    pub stop: &'a CancellationToken,
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        match error.kind {
            ErrorKind::Unavailable => Self::outage(error.message),
            _ => Self::retryable(error.message),
        }
    }
}

impl Program<'_> {
    async fn launcher(&self) -> Result<Launcher, Failure> {
        let launcher = self.context.runner.launcher(self.context, self.deployed.record.placement);
        launcher.await.map_err(Failure::retryable)
    }

    /// Starts the harness and follows it to its end.
    pub(crate) async fn supervise(
        &self,
        mut spec: Spec,
        assignment: &Assignment,
        timeout: Duration,
    ) -> Result<MergedKeys, Failure> {
        let launcher = self.launcher().await.map_err(Failure::before_start)?;
        let is_pod = matches!(launcher, Launcher::Kubernetes(_));
        spec.pod.lifetime = Some(timeout + kubernetes::START_TIME_MAX);
        spec.command = vec![launcher.program().into(), harness::COMMAND.into()];
        spec.input = serde_json::to_string(assignment).map_err(std::io::Error::from)? + "\n";
        let mut sandbox = if is_pod {
            let started = self.stop.run_until_cancelled(launcher.start(spec)).await;
            started
                .ok_or_else(stopped)?
                .map_err(|error| Failure::before_start(Failure::retryable(error.to_string())))?
        } else {
            launcher.start(spec).await.map_err(Failure::before_start)?
        };
        // Whatever is not a report comes from runc, the parent or the cluster.
        let mut diagnostic = String::new();
        let reports = async {
            let mut merged = MergedKeys::new();
            loop {
                let line = sandbox.next_line().await?;
                match serde_json::from_str(&line) {
                    Ok(Report::Entry(kind, message)) => self.log.write(kind, message).await,
                    Ok(Report::Keys(name, hashes)) => {
                        merged.entry(name).or_default().extend(hashes)
                    }
                    Ok(Report::Finished(result)) => return Some(result.map(|()| merged)),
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

pub(crate) fn stopped() -> Failure {
    Failure::retryable(
        "the run was stopped: it was cancelled, its lease was lost, or the \
         platform is shutting down",
    )
}
