//! Reaches a server as libpq does: tries the hosts of a connection string and their addresses in order, negotiates TLS by
//! `sslmode`, and checks `target_session_attrs`. Lookups and file reads run on the control runtime, never on a shard.

mod files;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use nilas_net::postgres::{ConnectionString, Host, SslMode, Target};
use nilas_net::tls::ClientConfig;
use nilas_shards::Reactor;
use tokio::runtime::Handle;

use crate::Problem;
use crate::connection::Connection;
use crate::session::{Login, LoginError, ServerSettings, Session, Startup};

/// The servers of a stream, and how to log in.
#[derive(Clone, Debug)]
pub struct Connector {
    pub(crate) string: ConnectionString,
    runtime: Option<Handle>,
}

/// Why each host was not used.
#[derive(Default)]
pub(crate) struct Failures(Vec<(String, Problem)>);

impl Failures {
    pub(crate) fn add(&mut self, host: &Host, problem: Problem) {
        let host = host.to_string();
        self.0.retain(|(other, _)| *other != host);
        self.0.push((host, problem));
    }

    /// One problem that names them all. It needs an operator if any of them does.
    pub(crate) fn into_problem(mut self) -> Problem {
        if self.0.len() == 1 {
            return self.0.remove(0).1;
        }
        let describe = |(host, problem): &(String, Problem)| match problem.message() {
            message if message.contains(host.as_str()) => message.to_owned(),
            message => format!("{host}: {message}"),
        };
        let causes: Vec<String> = self.0.iter().map(describe).collect();
        let message = format!("no host can be used: {}", causes.join("; "));
        match self.0.iter().all(|(_, problem)| matches!(problem, Problem::Failed(_))) {
            true => Problem::Failed(message),
            false => Problem::Refused(message),
        }
    }
}

impl Connector {
    /// Without a `runtime`, the hosts must be IP addresses and the string can use neither TLS nor a password file.
    pub fn new(string: ConnectionString, runtime: Option<Handle>) -> Connector {
        Connector { string, runtime }
    }

    /// Reads the certificates and keys that a string names. An error says what to change.
    pub fn check_files(string: &ConnectionString) -> Result<(), String> {
        let has_tcp = string.hosts.iter().any(|host| host.socket_path().is_none());
        if string.ssl.mode == SslMode::Disable || !has_tcp {
            return Ok(());
        }
        files::tls_config(&string.ssl).map(drop)
    }

    /// Logs in and reads the settings of the server that a stream would use.
    pub async fn settings(&self, reactor: &Reactor) -> Result<ServerSettings, String> {
        let reading = async {
            let mut session = self.open_any(reactor, Startup::named("nilas doctor")).await?;
            Ok(ServerSettings {
                synchronous_commit: session.show("synchronous_commit").await?,
                max_slot_wal_keep_size: session.show("max_slot_wal_keep_size").await?,
                synchronous_standby_names: session.show("synchronous_standby_names").await?,
            })
        };
        reading.await.map_err(|problem: Problem| problem.message().to_owned())
    }

    /// The hosts in the order in which they are tried, each with what it must be.
    pub(crate) fn candidates(&self) -> Vec<(&Host, Target)> {
        let passes = match self.string.target {
            Some(Target::PreferStandby) => vec![Target::Standby, Target::Any],
            target => vec![target.unwrap_or(Target::Any)],
        };
        let hosts = |target| self.string.hosts.iter().map(move |host| (host, target));
        passes.into_iter().flat_map(hosts).collect()
    }

    /// A session with the first acceptable server.
    pub(crate) async fn open_any(
        &self,
        reactor: &Reactor,
        startup: Startup<'_>,
    ) -> Result<Session, Problem> {
        let mut failures = Failures::default();
        for (host, target) in self.candidates() {
            match self.open(reactor, host, target, startup).await {
                Ok(session) => return Ok(session),
                Err(problem) => failures.add(host, problem),
            }
        }
        Err(failures.into_problem())
    }

    /// A session with the first address of a host that is acceptable.
    pub(crate) async fn open(
        &self,
        reactor: &Reactor,
        host: &Host,
        target: Target,
        startup: Startup<'_>,
    ) -> Result<Session, Problem> {
        let mut failure = unreachable_host(host, &io::Error::other("the host has no address"));
        let mut was_reached = false;
        for peer in self.resolve(host).await.map_err(|error| unreachable_host(host, &error))? {
            let opening = self.log_in(reactor, &peer, startup);
            let result = match self.string.connect_timeout {
                Some(limit) => reactor.timeout(limit, opening).await.ok(),
                None => Some(opening.await),
            };
            let timed_out = || Err(LoginError::Unreachable(io::ErrorKind::TimedOut.into()));
            match result.unwrap_or_else(timed_out) {
                Ok(mut session) => match session.check_target(target).await {
                    Ok(()) => return Ok(session),
                    Err(problem) => (failure, was_reached) = (problem, true),
                },
                Err(LoginError::Unreachable(_)) if was_reached => {}
                Err(LoginError::Unreachable(error)) => failure = unreachable_host(host, &error),
                Err(LoginError::Rejected(problem) | LoginError::Other(problem)) => {
                    return Err(problem);
                }
            }
        }
        Err(failure)
    }

    /// The host once for each of its addresses.
    async fn resolve(&self, host: &Host) -> io::Result<Vec<Host>> {
        let addresses = match host.address.or(host.name.parse().ok()) {
            Some(address) => vec![address],
            None if host.socket_path().is_some() => return Ok(vec![host.clone()]),
            None => {
                let name = (host.name.clone(), host.port);
                let lookup = async { tokio::net::lookup_host(name).await.map(Vec::from_iter) };
                let found: Vec<SocketAddr> = self.runtime()?.spawn(lookup).await??;
                found.iter().map(SocketAddr::ip).collect()
            }
        };
        let with_address = |address| {
            let mut peer = host.clone();
            peer.address = Some(address);
            peer
        };
        Ok(addresses.into_iter().map(with_address).collect())
    }

    /// Makes a second attempt, with or without TLS, where `sslmode` allows one.
    async fn log_in(
        &self,
        reactor: &Reactor,
        peer: &Host,
        startup: Startup<'_>,
    ) -> Result<Session, LoginError> {
        let mode = if peer.address.is_some() { self.string.ssl.mode } else { SslMode::Disable };
        let wants_tls = mode >= SslMode::Prefer;
        let first = match self.attempt(reactor, peer, wants_tls, startup).await {
            Err(LoginError::Rejected(first))
                if matches!(mode, SslMode::Allow | SslMode::Prefer) =>
            {
                first
            }
            result => return result,
        };
        match self.attempt(reactor, peer, !wants_tls, startup).await {
            Err(LoginError::Rejected(second) | LoginError::Other(second)) if second != first => {
                let how = if wants_tls { "without" } else { "with" };
                let both = format!("{}; {how} TLS, {}", first.message(), second.message());
                Err(LoginError::Other(Problem::Failed(both)))
            }
            result => result,
        }
    }

    async fn attempt(
        &self,
        reactor: &Reactor,
        peer: &Host,
        wants_tls: bool,
        startup: Startup<'_>,
    ) -> Result<Session, LoginError> {
        let ssl = &self.string.ssl;
        let mut connection = self.connect(reactor, peer).await.map_err(LoginError::Unreachable)?;
        if wants_tls {
            let is_offered =
                ssl.is_direct || connection.request_tls().await.map_err(LoginError::Unreachable)?;
            if is_offered {
                let config = self.tls_config().await?;
                let secured = connection.secure(&config, &peer.name).await;
                secured.map_err(|error| LoginError::Rejected(unreachable_host(peer, &error)))?;
            } else if ssl.mode >= SslMode::Require {
                let cause = "it does not offer TLS; set ssl = on there, or sslmode=disable here";
                return Err(LoginError::Other(unreachable_host(peer, &io::Error::other(cause))));
            }
        }
        let password = match (&self.string.password, self.string.passfile.clone()) {
            (Some(password), _) => Ok(password.clone()),
            (None, None) => Err("set wal.password_file".to_owned()),
            (None, Some(path)) => {
                let (string, host) = (self.string.clone(), peer.clone());
                self.read_files(move || files::password(&path, &string, &host)).await
            }
        };
        let login = Login { string: &self.string, password, startup };
        Session::open(connection, peer.clone(), &login).await
    }

    async fn connect(&self, reactor: &Reactor, peer: &Host) -> io::Result<Connection> {
        if let Some(address) = peer.address {
            return Connection::open(reactor, SocketAddr::new(address, peer.port)).await;
        }
        let path = peer.socket_path().expect("a resolved host without an address is a socket");
        let connecting = async { tokio::net::UnixStream::connect(path).await?.into_std() };
        let stream = self.runtime()?.spawn(connecting).await??;
        Ok(Connection::new(reactor.adopt_unix(stream)?))
    }

    /// The files are read for each connection, so that renewed certificates need no restart.
    async fn tls_config(&self) -> Result<Arc<ClientConfig>, LoginError> {
        let ssl = self.string.ssl.clone();
        let config = self.read_files(move || files::tls_config(&ssl)).await;
        config.map_err(|cause| LoginError::Other(Problem::Failed(cause)))
    }

    async fn read_files<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        let runtime = self.runtime().map_err(|error| error.to_string())?;
        runtime.spawn_blocking(read).await.map_err(|error| error.to_string())?
    }

    fn runtime(&self) -> io::Result<&Handle> {
        let problem = "without a runtime, only IP addresses can be used, and no files";
        self.runtime.as_ref().ok_or_else(|| io::Error::new(io::ErrorKind::Unsupported, problem))
    }
}

fn unreachable_host(host: &Host, error: &io::Error) -> Problem {
    Problem::Failed(format!("cannot connect to Postgres at {host}: {error}"))
}
