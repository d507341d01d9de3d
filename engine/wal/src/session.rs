//! A replication session with Postgres: its `login`, and the commands that precede streaming.
//! `stream` then receives the WAL on the same connection.

mod login;

use std::io;
use std::str::FromStr;

use bytes::{Bytes, BytesMut};
use nilas_net::postgres::{Host, Target};
use postgres_protocol::message::backend::Message;
use postgres_protocol::message::frontend;

use crate::Problem;
use crate::connection::Connection;
use crate::name::SegmentSize;
use crate::protocol::{Reply, ServerError, invalid};
pub(crate) use login::{Login, LoginError, Startup};

/// The first version with `READ_REPLICATION_SLOT`.
const VERSION_MIN: u32 = 150_000;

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
    /// The host, with the address that was used.
    pub(crate) peer: Host,
    /// Whether the server was in recovery at the login.
    pub(crate) is_standby: bool,
}

impl Session {
    pub(crate) async fn open(
        connection: Connection,
        peer: Host,
        login: &Login<'_>,
    ) -> Result<Session, LoginError> {
        let mut session = Session { connection, peer, is_standby: false };
        session.log_in(login).await?;
        session.inspect().await.map_err(LoginError::Other)?;
        Ok(session)
    }

    async fn inspect(&mut self) -> Result<(), Problem> {
        self.finish().await?;
        if self.show::<u32>("server_version_num").await? < VERSION_MIN {
            return Err(Problem::Refused("the server is too old; use Postgres 15 or later".into()));
        }
        self.is_standby = self.show::<String>("in_hot_standby").await? == "on";
        Ok(())
    }

    /// Fails unless the server is what `target_session_attrs` asks for.
    pub(crate) async fn check_target(&mut self, target: Target) -> Result<(), Problem> {
        let is_read_only = self.is_standby
            || (matches!(target, Target::ReadWrite | Target::ReadOnly)
                && self.show::<String>("default_transaction_read_only").await? == "on");
        let flaw = match target {
            Target::Primary | Target::ReadWrite if self.is_standby => "a standby, not the primary",
            Target::Standby if !self.is_standby => "a primary, not a standby",
            Target::ReadWrite if is_read_only => "read-only",
            Target::ReadOnly if !is_read_only => "not read-only",
            _ => return Ok(()),
        };
        Err(Problem::Failed(format!("{} is {flaw} (see target_session_attrs)", self.peer)))
    }

    /// Ends the session without an error in the server's log.
    pub(crate) async fn close(mut self) {
        let mut out = BytesMut::new();
        frontend::terminate(&mut out);
        let _ = self.connection.send(out).await;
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

    /// Zero if the server never gives up on a silent client.
    pub(crate) async fn sender_timeout_ms(&mut self) -> Result<u64, Problem> {
        let text: String = self.show("wal_sender_timeout").await?;
        let units = [("ms", 1), ("s", 1000), ("min", 60_000), ("h", 3_600_000), ("d", 86_400_000)];
        let timeout = units.into_iter().find_map(|(unit, factor)| {
            Some(u64::from(text.strip_suffix(unit)?.parse::<u32>().ok()?) * factor)
        });
        Ok(timeout.unwrap_or(0))
    }

    pub(crate) async fn segment_size(&mut self) -> Result<SegmentSize, Problem> {
        let text: String = self.show("wal_segment_size").await?;
        let bytes = [("MB", 20), ("GB", 30)].into_iter().find_map(|(unit, shift)| {
            Some(u64::from(text.strip_suffix(unit)?.parse::<u32>().ok()?) << shift)
        });
        SegmentSize::try_from(bytes.unwrap_or(0)).map_err(Problem::Refused)
    }
}
