//! A replication session with Postgres: login, and the commands that precede streaming.
//! [`Server`] says where to connect; `nilas doctor` also reads a server's settings through it.

use std::io;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use fallible_iterator::FallibleIterator;
use nilas_base::Secret;
use nilas_net::tls::{ClientConfig, Trust};
use nilas_shards::Reactor;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use postgres_protocol::message::backend::Message;
use postgres_protocol::message::frontend;
use tokio::runtime::Handle;

use crate::Problem;
use crate::connection::Connection;
use crate::name::SegmentSize;
use crate::protocol::{Reply, ServerError, invalid};

/// The first version with `READ_REPLICATION_SLOT`.
const VERSION_MIN: u32 = 150_000;

/// A Postgres server, and how to log in.
#[derive(Clone, Debug)]
pub struct Server {
    /// A DNS name or an IP address.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// A role with the `REPLICATION` attribute.
    pub user: String,
    /// Its password.
    pub password: Option<Secret>,
    /// From [`Server::trust`]; `None` for plain TCP.
    pub tls: Option<Arc<ClientConfig>>,
}

/// The settings of a server that matter to a stream, as `SHOW` prints them.
#[derive(Clone, Debug)]
pub struct ServerSettings {
    /// With `remote_apply`, commits would wait forever.
    pub synchronous_commit: String,
    /// With `-1`, a stalled stream fills the server's disk.
    pub max_slot_wal_keep_size: String,
    /// The standbys that commits wait for.
    pub synchronous_standby_names: String,
}

impl Server {
    /// The TLS configuration that trusts the CAs of a PEM file. An error says what to change.
    pub fn trust(path: &Path) -> Result<Arc<ClientConfig>, String> {
        let pem = std::fs::read(path).map_err(|error| error.to_string());
        let config = pem.and_then(|pem| Trust::from_pem(&pem)?.client_config());
        let mut config = config.map_err(|cause| {
            let path = path.display();
            format!("sslrootcert {path} cannot be used: {cause}; give a file of PEM certificates")
        })?;
        // Postgres 17 and later refuse any other protocol name.
        Arc::make_mut(&mut config).alpn_protocols = vec![b"postgresql".to_vec()];
        Ok(config)
    }

    /// Logs in and reads the settings. Host names are looked up on `runtime`.
    pub async fn settings(
        &self,
        reactor: &Reactor,
        runtime: &Handle,
    ) -> Result<ServerSettings, String> {
        let reading = async {
            let mut session = Session::open(self, "nilas doctor", reactor, runtime).await?;
            Ok(ServerSettings {
                synchronous_commit: session.show("synchronous_commit").await?,
                max_slot_wal_keep_size: session.show("max_slot_wal_keep_size").await?,
                synchronous_standby_names: session.show("synchronous_standby_names").await?,
            })
        };
        reading.await.map_err(|problem: Problem| problem.message().to_owned())
    }
}

impl From<ServerError> for Problem {
    fn from(ServerError { code, message }: ServerError) -> Problem {
        let advice = match code.as_str() {
            "28P01" => "; check the user and wal.password_file",
            "28000" => "; check the user, and the replication lines of pg_hba.conf",
            "42501" => "; give the user the REPLICATION attribute",
            _ => "",
        };
        Problem::Failed(format!("Postgres reports: {message}{advice}"))
    }
}

/// The single row of a command's result.
pub(crate) struct Row(pub(crate) Vec<Bytes>);

impl Row {
    /// A column; `None` if it is null, missing or of another type.
    pub(crate) fn optional<T: FromStr>(&self, column: usize) -> Option<T> {
        std::str::from_utf8(self.0.get(column)?).ok()?.parse().ok()
    }

    pub(crate) fn get<T: FromStr>(&self, column: usize) -> io::Result<T> {
        self.optional(column).ok_or_else(|| invalid("a command has an unexpected result"))
    }
}

/// A connection that has logged in.
pub(crate) struct Session {
    pub(crate) connection: Connection,
}

impl Session {
    pub(crate) async fn open(
        server: &Server,
        application: &str,
        reactor: &Reactor,
        runtime: &Handle,
    ) -> Result<Session, Problem> {
        let Server { host, port, .. } = server;
        let connecting = async {
            let name = (host.clone(), *port);
            let lookup = async { tokio::net::lookup_host(name).await.map(Vec::from_iter) };
            let mut connection = Connection::open(reactor, &runtime.spawn(lookup).await??).await?;
            if let Some(config) = &server.tls {
                connection.secure(config, host).await?;
            }
            Ok(Session { connection })
        };
        let mut session = connecting.await.map_err(|error: io::Error| {
            Problem::Failed(format!("cannot connect to Postgres at {host}:{port}: {error}"))
        })?;
        session.log_in(server, application).await?;
        session.finish().await?;
        if session.show::<u32>("server_version_num").await? < VERSION_MIN {
            return Err(Problem::Refused("the server is too old; use Postgres 15 or later".into()));
        }
        Ok(session)
    }

    async fn log_in(&mut self, server: &Server, application: &str) -> Result<(), Problem> {
        let (user, mut out) = (server.user.as_str(), BytesMut::new());
        let parameters =
            [("user", user), ("replication", "true"), ("application_name", application)];
        frontend::startup_message(parameters, &mut out)?;
        let password = || match &server.password {
            Some(password) => Ok(password.expose().as_bytes()),
            None => Err(invalid("the server wants a password; set wal.password_file")),
        };
        let mut scram: Option<ScramSha256> = None;
        loop {
            self.connection.send(out.split()).await?;
            let message = match self.connection.next().await? {
                Reply::Error(error) => return Err(error.into()),
                Reply::Other(message) => message,
                _ => return Err(invalid("the server does not speak the Postgres protocol").into()),
            };
            match (message, &mut scram) {
                (Message::AuthenticationOk, None) => return Ok(()),
                (Message::NoticeResponse(_), _) => {}
                (Message::AuthenticationSasl(offer), None)
                    if offer.mechanisms().any(|it| Ok(it == SCRAM_SHA_256))? =>
                {
                    let state = ScramSha256::new(password()?, ChannelBinding::unsupported());
                    frontend::sasl_initial_response(SCRAM_SHA_256, state.message(), &mut out)?;
                    scram = Some(state);
                }
                (Message::AuthenticationSaslContinue(body), Some(state)) => {
                    state.update(body.data())?;
                    frontend::sasl_response(state.message(), &mut out)?;
                }
                (Message::AuthenticationSaslFinal(body), Some(state)) => {
                    state.finish(body.data())?;
                    scram = None;
                }
                (Message::AuthenticationMd5Password(body), None) => {
                    let hash = md5_hash(user.as_bytes(), password()?, body.salt());
                    frontend::password_message(hash.as_bytes(), &mut out)?;
                }
                (Message::AuthenticationCleartextPassword, None) if self.connection.is_secure() => {
                    frontend::password_message(password()?, &mut out)?;
                }
                _ => {
                    let problem =
                        "its login method is not supported; use scram-sha-256 in pg_hba.conf";
                    return Err(invalid(problem).into());
                }
            }
        }
    }

    /// Sends a command without waiting for its result.
    pub(crate) async fn send(&mut self, command: &str) -> io::Result<()> {
        let mut out = BytesMut::new();
        frontend::query(command, &mut out)?;
        self.connection.send(out).await
    }

    /// Runs a command. After an error, the session can only be dropped.
    pub(crate) async fn query(&mut self, command: &str) -> Result<Row, Problem> {
        self.send(command).await?;
        self.finish().await
    }

    async fn finish(&mut self) -> Result<Row, Problem> {
        let mut row = Vec::new();
        loop {
            match self.connection.next().await? {
                Reply::Row(columns) => row = columns,
                Reply::Error(error) => return Err(error.into()),
                Reply::Other(Message::ReadyForQuery(_)) => return Ok(Row(row)),
                _ => {}
            }
        }
    }

    pub(crate) async fn show<T: FromStr>(&mut self, setting: &str) -> Result<T, Problem> {
        Ok(self.query(&format!("SHOW {setting}")).await?.get(0)?)
    }

    pub(crate) async fn segment_size(&mut self) -> Result<SegmentSize, Problem> {
        let text: String = self.show("wal_segment_size").await?;
        let bytes = [("MB", 20), ("GB", 30)].into_iter().find_map(|(unit, shift)| {
            Some(u64::from(text.strip_suffix(unit)?.parse::<u32>().ok()?) << shift)
        });
        SegmentSize::try_from(bytes.unwrap_or(0)).map_err(Problem::Refused)
    }
}
