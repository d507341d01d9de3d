//! Launches a database's supervisor, copies its output to the log, and sends it orders.
//! Results come through the control port, because the output of a Pod can be late or incomplete.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nilas_base::MIB;
use nilas_launcher::postgres::{USER, installations};
use nilas_launcher::{Handle, Launcher, Mount, Spec, VOLUME_FOLDER};
use nilas_service::access::PrefixGrant;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use tokio::sync::{SetOnce, mpsc};
use tokio::time::{sleep, timeout};

use crate::databases::{Databases, archives};
use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::id::random_id;
use crate::shared::logs::{Kind, ServiceLog};
use crate::shared::record::{Placement, Record};
use crate::shared::supervisor::protocol::{
    self, Assignment, CONTROL_PORT, Order, POSTGRES_PORT, Request,
};
use crate::shared::supervisor::{self, tools};
use crate::shared::{pods, runner, services};

/// Beyond the record's memory, so that a backup does not get Postgres killed.
const BACKUP_MEMORY_BYTES: u64 = 200 * MIB;
const LISTEN_TIME_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL_MIN: Duration = Duration::from_micros(500);
/// Far shorter than the life of credentials, so that they outlast a stall and follow a new session secret.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(30);
/// How long a broken connection waits for the exit that explains it.
const EXIT_WAIT_MAX: Duration = Duration::from_secs(5);
/// A failed statement may have a password, so it is not logged.
const SESSION_OPTIONS: &str = "-c synchronous_commit=local -c search_path=pg_catalog \
    -c idle_session_timeout=0 -c log_min_error_statement=panic";

/// Dropping it kills the supervisor and Postgres.
pub(super) struct Instance {
    databases: Arc<Databases>,
    database_id: String,
    pub(super) log: ServiceLog,
    handle: Handle,
    token: String,
    /// Takes the reason for a kill.
    kills: mpsc::Sender<String>,
    /// Why it has ended. It is set once no process is left.
    exit: Arc<SetOnce<String>>,
}

impl Instance {
    /// Returns once the supervisor has locked the volume and takes orders.
    pub(super) async fn launch(databases: &Arc<Databases>, record: &Record) -> Result<Instance> {
        let log = ServiceLog::new(&databases.context, &record.name, &random_id()[..8], &[]);
        log.write(Kind::Start, "the server is starting");
        let token = random_id();
        let starting = async {
            let launcher = launcher(databases, record).await?;
            let mut spec = spec(databases, record, &launcher, &token)?;
            spec.pod = pods::options(record, log.warner());
            launcher.start(spec).await
        };
        let started = starting.await.map_err(failed);
        let started = started.inspect_err(|error| log.write(Kind::Error, &error.message))?;
        let (kills, kill_requests) = mpsc::channel(1);
        let exit = Arc::new(SetOnce::new());
        let instance = Instance {
            databases: Arc::clone(databases),
            database_id: record.database().id.clone(),
            log: log.clone(),
            handle: started.handle(),
            token,
            kills,
            exit: Arc::clone(&exit),
        };
        tokio::spawn(async move { exit.set(follow(started, &log, kill_requests).await) });
        instance.listening().await?;
        Ok(instance)
    }

    async fn listening(&self) -> Result<()> {
        let polling = async {
            let mut pause = POLL_INTERVAL_MIN;
            while self.handle.connect(CONTROL_PORT.1).await.is_err() {
                sleep(pause).await;
                pause += pause / 32;
            }
        };
        tokio::select! {
            () = polling => return Ok(()),
            _ = self.exit.wait() => {}
            () = sleep(LISTEN_TIME_MAX) => self.kill("its supervisor cannot be reached").await,
        }
        Err(failed(self.exited().await))
    }

    pub(super) async fn exited(&self) -> String {
        self.exit.wait().await.clone()
    }

    /// Returns once it is gone.
    pub(super) async fn kill(&self, reason: &str) {
        let _ = self.kills.try_send(reason.to_owned());
        self.exit.wait().await;
    }

    pub(super) async fn connect(&self) -> io::Result<TcpStream> {
        self.handle.connect(POSTGRES_PORT.1).await
    }

    pub(super) async fn superuser(&self, database: &str) -> Result<tokio_postgres::Client> {
        let tunnel = self.while_alive(self.request(None)).await?;
        let mut config = tokio_postgres::Config::new();
        config.user(USER).dbname(database).options(SESSION_OPTIONS);
        let (client, connection) = config.connect_raw(tunnel, tokio_postgres::NoTls).await?;
        tokio::spawn(connection);
        Ok(client)
    }

    /// An order that the supervisor cannot carry out gives [`ErrorKind::Conflict`].
    pub(super) async fn order<T: DeserializeOwned>(&self, order: Order) -> Result<T> {
        let exchange = async { protocol::receive(&mut self.request(Some(order)).await?).await };
        let response: Result<T, String> = self.while_alive(exchange).await?;
        response.map_err(|cause| ErrorKind::Conflict.error(cause))
    }

    /// The same for an order that uses an archive, however long it takes.
    pub(super) async fn order_with<T: DeserializeOwned>(
        &self,
        grant: &PrefixGrant,
        order: Order,
    ) -> Result<T> {
        self.renew(grant).await?;
        tokio::select! {
            result = self.order(order) => result,
            never = self.keep_renewing(grant) => match never {},
        }
    }

    /// Replaces its credentials with new ones for one archive.
    pub(super) async fn renew(&self, grant: &PrefixGrant) -> Result<()> {
        let key = archives::credentials(&self.databases, &self.database_id, grant)?;
        self.order(Order::Credentials(key)).await
    }

    pub(super) async fn keep_renewing(&self, grant: &PrefixGrant) -> Infallible {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            if let Ok(Err(error)) = timeout(RENEWAL_INTERVAL, self.renew(grant)).await {
                self.log.write(Kind::Warning, &format!("credentials were not renewed: {error}"));
            }
        }
    }

    async fn request(&self, order: Option<Order>) -> io::Result<TcpStream> {
        let mut connection = self.handle.connect(CONTROL_PORT.1).await?;
        services::keep_alive(&connection);
        protocol::send(&mut connection, &Request { token: self.token.clone(), order }).await?;
        Ok(connection)
    }

    /// After its end, its address may belong to another program.
    async fn while_alive<T>(&self, exchange: impl Future<Output = io::Result<T>>) -> Result<T> {
        if let Some(cause) = self.exit.get() {
            return Err(failed(cause));
        }
        let error = match exchange.await {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        let cause = timeout(EXIT_WAIT_MAX, self.exited()).await;
        Err(failed(cause.unwrap_or_else(|_| format!("its supervisor did not respond: {error}"))))
    }
}

/// Logs the output until the instance ends, or is killed or dropped. Returns the cause.
async fn follow(
    mut instance: nilas_launcher::Instance,
    log: &ServiceLog,
    mut kills: mpsc::Receiver<String>,
) -> String {
    let copying = async {
        while let Some(line) = instance.next_line().await {
            log.line(&line);
        }
    };
    let reason = tokio::select! {
        () = copying => None,
        reason = kills.recv() => Some(reason.unwrap_or_else(|| "its start was interrupted".into())),
    };
    let last_line = log.last_lines().pop().unwrap_or_default();
    let (kind, cause) = match (instance.stop().await, reason) {
        (Ok(status), _) if status.success() => (Kind::End, "the server was shut down".to_owned()),
        (_, Some(reason)) => (Kind::Error, reason),
        // The supervisor has said why.
        (Ok(status), None) if status.code() == Some(1) => (Kind::Error, last_line),
        (Ok(status), None) => {
            (Kind::Error, format!("its supervisor ended with {status}, after: {last_line}"))
        }
        (Err(error), None) => (Kind::Error, error.to_string()),
    };
    log.write(kind, &cause);
    cause
}

async fn launcher(databases: &Databases, record: &Record) -> io::Result<Launcher> {
    let launcher = databases.runner.launcher(databases, record.placement).await;
    launcher.map_err(io::Error::other)
}

fn spec(
    databases: &Databases,
    record: &Record,
    launcher: &Launcher,
    token: &str,
) -> io::Result<Spec> {
    let platform = &databases.platform;
    let bundle = std::env::var_os("AWS_CA_BUNDLE");
    let mut assignment = Assignment {
        version: protocol::VERSION,
        token: token.to_owned(),
        address: Ipv4Addr::UNSPECIFIED.into(),
        nilas: None,
        disk: None,
        endpoint: pods::endpoint(platform, record.placement, &platform.config.query.node),
        certificates: bundle.and_then(|path| std::fs::read_to_string(path).ok()),
    };
    let mut spec = Spec::default();
    if record.placement == Placement::Local {
        let nilas = Mount::read_only(tools::find_nilas()?, "/nilas/nilas");
        assignment.address = Ipv4Addr::LOCALHOST.into();
        assignment.nilas = Some(launcher.path_of(&nilas).to_owned());
        assignment.disk =
            Some(supervisor::disk::disk_id(&home(databases, record).join(VOLUME_FOLDER)));
        spec.mounts.push(nilas);
        spec.leaves_root = true;
        add_postgres(&mut spec);
        databases.runner.hide_own_files(&mut spec);
    }
    spec.name.clone_from(&record.database().id);
    spec.command = vec![launcher.program().to_owned(), supervisor::COMMAND.to_owned()];
    spec.input = serde_json::to_string(&assignment)? + "\n";
    spec.ports.extend([POSTGRES_PORT, CONTROL_PORT].map(|(name, port)| (name.to_owned(), port)));
    spec.home = Some(home(databases, record));
    spec.volume = Some("/nilas/volume".into());
    spec.destinations.extend(runner::host_and_port(&assignment.endpoint));
    spec.memory_bytes = record.memory_bytes + BACKUP_MEMORY_BYTES;
    spec.cpu = record.cpu;
    Ok(spec)
}

/// Shows the supervisor every Postgres, also outside the system's directories. Only it knows which version the data
/// needs, and it reports a missing one itself.
fn add_postgres(spec: &mut Spec) {
    let (mut path, mut parts) = (String::new(), BTreeSet::new());
    for programs in installations() {
        path += &format!("{}:", programs.display());
        parts.extend(["lib", "lib64", "share"].map(|name| programs.with_file_name(name)));
        parts.insert(programs);
    }
    spec.mounts.extend(parts.iter().filter(|it| it.is_dir()).map(|it| Mount::read_only(it, it)));
    path += &std::env::var("PATH").unwrap_or_default();
    spec.environment.insert("PATH".to_owned(), path);
}

fn home(databases: &Databases, record: &Record) -> PathBuf {
    let path = databases.platform.settings.path.as_ref().expect("workers need platform.path");
    path.join("databases").join(&record.database().id)
}

/// Deletes the directories of all generations, or their claim.
pub(super) async fn remove_volume(databases: &Databases, record: &Record) -> Result<()> {
    let removing = async {
        match launcher(databases, record).await? {
            Launcher::Local(launcher) => {
                let home = home(databases, record);
                let _unused = launcher.lock(&home).await?;
                tokio::task::spawn_blocking(move || nilas_launcher::remove_tree(&home)).await?
            }
            Launcher::Kubernetes(launcher) => launcher.remove_volume(&record.database().id).await,
        }
    };
    removing.await.map_err(failed)
}

fn failed(cause: impl ToString) -> ApiError {
    ErrorKind::Unavailable.error(cause.to_string())
}
