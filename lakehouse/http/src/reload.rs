//! Follows the configuration's files, as the node does, so that a revoked credential stops working in both.
//! Credentials, the admin token, the TLS paths and the log level are applied; the rest needs a restart.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nilas_base::Secret;
use nilas_config::LogLevel;
use nilas_config::{Config, FileStamp, Inputs, KeyIndex, Order, SettingId, Value};
use nilas_service::tls::LiveCertificates;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

use crate::caller::Keys;
use crate::{Program, Startup};

/// A change is applied when two polls agree, so that a half-written file is not loaded.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// `server.admin_token`, which a reload can change.
pub type AdminToken = watch::Receiver<Option<Secret>>;

/// The token for a request to the node's admin port at `admin`: the configured one, or else the node's own.
pub async fn node_token(configured: &AdminToken, admin: SocketAddr) -> Option<Secret> {
    let token = configured.borrow().clone();
    match token {
        Some(token) => Some(token),
        None => nilas_service::admin::generated_token(admin).await,
    }
}

impl Startup {
    /// Starts the tasks that apply changed files and SIGHUP, on the current runtime.
    pub fn follow_files(
        self,
        keys: &Arc<Keys>,
        certificates: Option<LiveCertificates>,
    ) -> std::io::Result<AdminToken> {
        let hangup = signal(SignalKind::hangup())?;
        if let Some(certificates) = &certificates {
            tokio::spawn(certificates.clone().follow());
        }
        if let Some(path) = &self.config.auth.credentials_file {
            tokio::spawn(keys.updates().clone().follow(path.clone()));
        }
        let (admin_token, current_token) = watch::channel(self.config.server.admin_token.clone());
        let reloader = Reloader {
            program: self.program,
            files: self.config.files(&self.inputs),
            inputs: self.inputs,
            in_force: self.config,
            targets: Targets { keys: Arc::clone(keys), certificates, admin_token, log: self.log },
            polled: Vec::new(),
            loaded: Vec::new(),
            logged_error: None,
        };
        tokio::spawn(reloader.follow(hangup));
        Ok(current_token)
    }
}

/// What a reload changes.
struct Targets {
    keys: Arc<Keys>,
    certificates: Option<LiveCertificates>,
    admin_token: watch::Sender<Option<Secret>>,
    log: LogLevel,
}

struct Reloader {
    program: Program,
    inputs: Inputs,
    in_force: Config,
    targets: Targets,
    files: Vec<PathBuf>,
    /// The files at the previous poll.
    polled: Vec<Option<FileStamp>>,
    /// The files before the last successful reload. Empty at first, so that a change during startup is found.
    loaded: Vec<Option<FileStamp>>,
    logged_error: Option<String>,
}

impl Reloader {
    /// Runs until the future is dropped.
    async fn follow(mut self, mut hangup: Signal) {
        loop {
            let is_signalled = tokio::time::timeout(POLL_INTERVAL, hangup.recv()).await.is_ok();
            tokio::task::block_in_place(|| self.poll(is_signalled));
        }
    }

    fn poll(&mut self, is_signalled: bool) {
        let stamps = self.files.iter().map(|path| FileStamp::of(path)).collect();
        let is_settled = std::mem::replace(&mut self.polled, stamps) == self.polled;
        if !(is_signalled || is_settled && self.polled != self.loaded) {
            return;
        }
        let error = self.reload().err();
        match &error {
            None => self.loaded.clone_from(&self.polled),
            Some(_) if !is_signalled && error == self.logged_error => {}
            Some(error) => {
                tracing::error!("reload rejected; the previous configuration stays: {error}");
            }
        }
        self.logged_error = error;
    }

    fn reload(&mut self) -> Result<(), String> {
        // A pipe would block, or read as empty.
        if let Some(path) = self.files.iter().find(|path| path.exists() && !path.is_file()) {
            return Err(format!("{} cannot be read again; use a regular file", path.display()));
        }
        let order = nilas_config::load(&self.inputs).map_err(|errors| errors.to_string())?;
        let Order::Run { config: wanted, .. } = order else {
            unreachable!("the same arguments started this process")
        };
        let next = self.in_force.reloaded(&wanted, &self.inputs).map_err(|it| it.to_string())?;
        if next.lacks_credentials() && !self.in_force.lacks_credentials() {
            return Err("the new configuration has no [[credentials]]; add one".to_owned());
        }
        if let Some((certificates, tls)) =
            self.targets.certificates.as_ref().zip(next.server.tls.as_ref())
        {
            certificates.reload(tls)?;
        }
        self.targets.keys.updates().reconfigure(&next);
        self.targets.admin_token.send_replace(next.server.admin_token.clone());
        self.targets.log.set(next.log.level);
        for section in self.program.sections {
            if !values(&wanted, section).eq(values(&next, section)) {
                tracing::warn!(
                    "the changes in [{section}] need a restart of {}",
                    self.program.name
                );
            }
        }
        self.files = wanted.files(&self.inputs);
        self.in_force = next;
        Ok(())
    }
}

fn values<'a>(config: &'a Config, section: &str) -> impl Iterator<Item = Option<&'a Value>> {
    let keys = KeyIndex::all().filter(move |key| key.key().section == section);
    keys.map(|key| config.settings.get(SettingId::of(key)).map(|setting| &setting.value))
}
