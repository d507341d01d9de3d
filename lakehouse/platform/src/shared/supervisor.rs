//! `nilas-platform postgres`: the parent of a database's Postgres server, in a sandbox, a Pod or a plain process.
//!
//! It reads an [`Assignment`] from standard input, and then carries out the platform's orders, which `protocol` defines.
//! It decides nothing about generations or archives, and reaches only the node's S3 port, with scoped credentials.
//! It ends when Postgres does, and stops Postgres cleanly on SIGTERM.

mod directory;
pub(crate) mod disk;
mod inspect;
mod postmaster;
mod prepare;
pub(crate) mod protocol;
mod runs;
mod segment;
pub(crate) mod tools;
mod workspace;

use std::convert::Infallible;
use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use futures::StreamExt;
use serde_json::{Value, json};
use subtle::ConstantTimeEq;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Notify, RwLock, SetOnce};

use self::directory::DataDirectory;
use self::postmaster::Postmaster;
use self::protocol::{Assignment, Order, Request, Settings, Stopped};
use self::workspace::Workspace;

/// The argument that starts the supervisor.
pub(crate) const COMMAND: &str = "postgres";
const CONNECTIONS_MAX: usize = 64;
const REQUEST_TIME_MAX: Duration = Duration::from_secs(10);
/// How long responses may take once Postgres has ended.
const LAST_RESPONSE_TIME_MAX: Duration = Duration::from_secs(5);

struct Supervisor {
    assignment: Assignment,
    workspace: Workspace,
    running: SetOnce<Running>,
    /// The generation, and the number of the run.
    recorded_run: SetOnce<(u64, u64)>,
    exit: Notify,
    /// Each order holds it for reading until its response is sent.
    responses: RwLock<()>,
}

struct Running {
    postmaster: Postmaster,
    directory: DataDirectory,
    location: String,
}

/// The `main` of the supervisor. Its last line of output says why it has failed.
pub(crate) fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    let _ = writeln!(io::stderr(), "{error}");
    ExitCode::FAILURE
}

fn run() -> io::Result<()> {
    let line = io::stdin().lines().next().transpose()?.unwrap_or_default();
    let assignment = serde_json::from_str::<Assignment>(&line).ok();
    let Some(assignment) = assignment.filter(|it| it.version == protocol::VERSION) else {
        return Err(io::Error::other(
            "only a platform of the same version can start `nilas-platform postgres`; restart \
             nilas-platform after an upgrade, and check platform.kubernetes_image",
        ));
    };
    let workspace = Workspace::enter(&assignment)?;
    std::thread::spawn(crate::shared::harness::end_with_parent);
    let supervisor = Supervisor {
        assignment,
        workspace,
        running: SetOnce::new(),
        recorded_run: SetOnce::new(),
        exit: Notify::new(),
        responses: RwLock::new(()),
    };
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(supervisor.run())
}

impl Supervisor {
    async fn run(&self) -> io::Result<()> {
        let mut terminate = signal(SignalKind::terminate())?;
        self.workspace.lock().await?;
        let address = (self.assignment.address, workspace::port(protocol::CONTROL_PORT.0)?);
        let listener = TcpListener::bind(address).await?;
        let ending = async {
            let result = tokio::select! {
                result = async { self.running.wait().await.postmaster.exited().await } => result,
                _ = terminate.recv() => match self.running.get() {
                    Some(running) => running.postmaster.stop().await,
                    None => return Ok(()),
                },
                () = self.exit.notified() => Ok(()),
            };
            if let Some((generation, number)) = self.recorded_run.get() {
                // Without this, a copy of the directory may be refused, which is safe.
                let _ = self.workspace.runs(*generation).end(*number);
            }
            let _ = tokio::time::timeout(LAST_RESPONSE_TIME_MAX, self.responses.write()).await;
            result
        };
        tokio::select! {
            result = ending => result,
            never = self.accept(&listener) => match never {},
        }
    }

    async fn accept(&self, listener: &TcpListener) -> Infallible {
        let connections = futures::stream::repeat(()).then(|()| listener.accept());
        let serving = connections.for_each_concurrent(CONNECTIONS_MAX, |accepted| async {
            if let Ok((connection, _)) = accepted {
                // The platform reports a connection that breaks.
                let _ = self.respond(connection).await;
            }
        });
        serving.await;
        unreachable!("the stream of connections has no end")
    }

    async fn respond(&self, mut connection: TcpStream) -> io::Result<()> {
        connection.set_nodelay(true)?;
        let receiving = protocol::receive::<Request>(&mut connection);
        let Request { token, order } = tokio::time::timeout(REQUEST_TIME_MAX, receiving).await??;
        if !bool::from(token.as_bytes().ct_eq(self.assignment.token.as_bytes())) {
            return Ok(());
        }
        let Some(order) = order else {
            let mut session = UnixStream::connect(self.workspace.socket()?).await?;
            return tokio::io::copy_bidirectional(&mut connection, &mut session).await.map(drop);
        };
        let _pending = self.responses.read().await;
        let result = tokio::select! {
            result = self.carry_out(order) => result.map_err(|error| error.to_string()),
            _ = connection.read_u8() => return Ok(()),
        };
        protocol::send(&mut connection, &result).await
    }

    async fn carry_out(&self, order: Order) -> io::Result<Value> {
        let running = || self.running.get().ok_or_else(|| io::Error::other("it is not started"));
        Ok(match order {
            Order::Credentials(key) => json!(self.workspace.store_credentials(&key)?),
            Order::Prepare { generation, preparation } => {
                json!(prepare::run(&self.workspace, generation, &preparation).await?)
            }
            Order::Inspect { generation, run } => {
                json!(inspect::volume(&self.workspace, generation, run)?)
            }
            Order::CompareWal { generation, location, newest } => {
                json!(inspect::compare_wal(&self.workspace, generation, &location, newest).await?)
            }
            Order::RecordRun { generation, id } => {
                let number = self.workspace.runs(generation).append(&id)?;
                let _ = self.recorded_run.set((generation, number));
                json!(number)
            }
            Order::Exit => json!(self.exit.notify_one()),
            Order::Start(settings) => json!(self.start(settings).await?),
            Order::Backup => {
                let Running { postmaster, location, .. } = running()?;
                let mut command = self.workspace.wal_command("backup", location);
                command
                    .arg("--json")
                    .arg("--pg-basebackup")
                    .arg(postmaster.programs.join("pg_basebackup"));
                serde_json::from_slice(&tools::run(&mut command).await?)?
            }
            Order::Stop => {
                let Running { postmaster, directory, .. } = running()?;
                postmaster.stop().await?;
                let checkpoint = directory.clean_checkpoint()?;
                json!(Stopped { checkpoint, has_unarchived_wal: directory.has_unarchived_wal()? })
            }
        })
    }

    async fn start(&self, settings: Settings) -> io::Result<()> {
        if self.running.initialized() {
            return Err(io::Error::other("it is started already"));
        }
        let directory = self.workspace.directory(settings.generation);
        let options = postmaster::serving(&self.workspace, self.assignment.address, &settings);
        let postmaster = Postmaster::spawn(&self.workspace, &directory, &options)?;
        let _ = self.running.set(Running { postmaster, directory, location: settings.location });
        let Running { postmaster, directory, .. } = self.running.wait().await;
        postmaster.ready(directory).await
    }
}
