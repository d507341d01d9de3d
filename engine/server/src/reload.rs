//! Reloads the configuration on SIGHUP and when one of its files changes. A reload is all or nothing:
//! everything that can fail happens before anything is applied. Which keys can change is decided
//! in `config/reload`; the parts of the node that take them are `node/live`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nilas_config::{ClientCredential, Config, FileStamp, Inputs, LogLevel, Order};
use tokio::signal::unix::Signal;

use crate::admin::AdminState;
use crate::node::LiveSettings;
use crate::startup;

pub(crate) use crate::admin::ReloadStatus;

/// A change is applied when two polls agree, so that a file being written is not taken for whole.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// What a reload changes.
pub struct ReloadTargets {
    /// The node.
    pub node: LiveSettings,
    /// The admin port.
    pub admin: Arc<AdminState>,
    /// The log.
    pub log: LogLevel,
}

/// Owns the configuration in force.
pub struct Reloader {
    inputs: Inputs,
    in_force: Config,
    /// The credential made at the start; valid until one is configured.
    generated: Option<ClientCredential>,
    targets: ReloadTargets,
    status: ReloadStatus,
    files: Vec<PathBuf>,
    /// The files at the previous poll.
    polled: Vec<Option<FileStamp>>,
    /// The files before the last successful reload.
    loaded: Vec<Option<FileStamp>>,
}

impl Reloader {
    /// For a node that was started with `config`, which was loaded from `inputs`.
    pub fn new(inputs: Inputs, config: Config, targets: ReloadTargets) -> Reloader {
        Reloader {
            files: config.files(&inputs),
            generated: config.credentials.first().filter(|_| config.lacks_credentials()).cloned(),
            inputs,
            in_force: config,
            targets,
            status: ReloadStatus::default(),
            polled: Vec::new(),
            // Unknown, so that a change made during the start is found.
            loaded: Vec::new(),
        }
    }

    /// Runs until the future is dropped.
    pub async fn follow(mut self, mut hangup: Signal) {
        loop {
            let is_signalled = tokio::time::timeout(POLL_INTERVAL, hangup.recv()).await.is_ok();
            let polling = tokio::task::spawn_blocking(move || {
                self.poll(is_signalled);
                self
            });
            let Ok(polled) = polling.await else { return };
            self = polled;
        }
    }

    fn poll(&mut self, is_signalled: bool) {
        let stamps: Vec<_> = self.files.iter().map(|path| FileStamp::of(path)).collect();
        let is_settled = std::mem::replace(&mut self.polled, stamps) == self.polled;
        // A rejected one is retried: the fix may be in a file that is not watched yet.
        let is_due = self.polled != self.loaded || self.status.error.is_some();
        if !(is_signalled || is_settled && is_due) {
            return;
        }
        match self.reload() {
            Ok(changed) => {
                self.loaded.clone_from(&self.polled);
                if self.status.error.take().is_some() || is_signalled || !changed.is_empty() {
                    self.status.succeeded += 1;
                    tracing::info!(changed = changed.join(", "), "configuration reloaded");
                }
            }
            Err(error) if !is_signalled && self.status.error.as_ref() == Some(&error) => return,
            Err(error) => {
                tracing::error!("reload rejected; the previous configuration stays: {error}");
                self.status.failed += 1;
                self.status.error = Some(error);
            }
        }
        self.targets.admin.reconfigure(&self.in_force, &self.status);
    }

    /// Gives the keys that were changed.
    fn reload(&mut self) -> Result<Vec<String>, String> {
        let wanted = self.read()?;
        let mut next =
            self.in_force.reloaded(&wanted, &self.inputs).map_err(|it| it.to_string())?;
        if next.lacks_credentials() {
            let refusal = "the new configuration has no [[credentials]], which would lock out every client; add one";
            next.credentials.push(self.generated.clone().ok_or(refusal)?);
        }
        if next.limits.connections_per_shard_max > self.in_force.limits.connections_per_shard_max {
            startup::check_memory(&next).map_err(|finding| finding.to_string())?;
        }
        self.targets.node.apply(&next)?;
        self.targets.log.set(next.log.level);
        self.generated.take_if(|_| !next.lacks_credentials());

        let pending = next.differences(&wanted);
        if !pending.is_empty() && pending != self.status.restart_required {
            let keys: Vec<&str> = pending.keys().map(String::as_str).collect();
            tracing::warn!("these changes need a restart: {}", keys.join(", "));
        }
        let mut changed: Vec<String> = self.in_force.differences(&next).into_keys().collect();
        if changed.is_empty() && next.own_credentials() != self.in_force.own_credentials() {
            changed.push("credentials".to_owned());
        }
        let [old, new] = [&self.in_force, &next].map(|it| it.cluster.as_ref());
        if old.zip(new).is_some_and(|(old, new)| {
            old.secrets != new.secrets && old.secret_file == new.secret_file
        }) {
            changed.push("cluster.secret_file".to_owned());
        }
        for warning in wanted.warnings.iter().filter(|it| !self.in_force.warnings.contains(it)) {
            tracing::warn!("{warning}");
        }
        self.status.restart_required = pending;
        self.files = wanted.files(&self.inputs);
        self.in_force = next;
        Ok(changed)
    }

    fn read(&self) -> Result<Box<Config>, String> {
        // A pipe would block, or read as empty.
        if let Some(path) = self.files.iter().find(|path| path.exists() && !path.is_file()) {
            return Err(format!("{} cannot be read again; use a regular file", path.display()));
        }
        match nilas_config::load(&self.inputs).map_err(|errors| errors.to_string())? {
            Order::Run { config, .. } => Ok(config),
            _ => unreachable!("the same arguments started this node"),
        }
    }
}
