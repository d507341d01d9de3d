//! Chooses the server of each connection, and notes whether this node reaches Postgres and the origin at all.
//! If it does not, `relief` lets another member take the stream over.

use std::time::Duration;

use nilas_ec::Durability;
use nilas_net::postgres::{Host, Target};

use super::negotiate::Memory;
use super::{RETRY_INTERVAL_MAX, Stream};
use crate::Problem;
use crate::archive::MARKER_NAME;
use crate::connector::Failures;
use crate::mutation::Mutation;
use crate::name::Lsn;
use crate::session::{Session, Startup};
use crate::status::State;

/// The longest `wal_sender_timeout` for a `quorum` stream. An owner that loses its power or its network holds the slot
/// for that long, and commits wait although another member has taken over.
const SENDER_TIMEOUT_MS_MAX: u64 = 15_000;
/// How long the origin may take to show that it is reachable.
const ORIGIN_TIME_MAX: Duration = Duration::from_secs(10);

impl Stream {
    /// A session with the first server that may continue the stream, and the end of that server's WAL.
    pub(super) async fn connect(&self, memory: &mut Memory) -> Result<(Session, Lsn), Problem> {
        let (mut failures, mut has_session) = (Failures::default(), false);
        for (host, target) in self.entry.settings.connector.candidates() {
            let mut session = match self.open(host, target).await {
                Ok(session) => session,
                Err(problem) => {
                    failures.add(host, problem);
                    continue;
                }
            };
            has_session = true;
            self.reaches_postgres.set(true);
            match self.negotiate(&mut session, memory).await {
                // A former primary may still be running, on its old timeline.
                Err(problem @ Problem::Refused(_)) => failures.add(host, problem),
                result => return result.map(|server_end| (session, server_end)),
            }
        }
        self.reaches_postgres.set(has_session);
        Err(failures.into_problem())
    }

    async fn open(&self, host: &Host, target: Target) -> Result<Session, Problem> {
        let settings = &self.entry.settings;
        let connector = &settings.connector;
        let string = &connector.string;
        let startup = Startup::named(string.application_name.as_ref().unwrap_or(&settings.name));
        let mut session = connector.open(&self.reactor, host, target, startup).await?;
        let is_chosen = string.options.as_ref().is_some_and(|it| it.contains("wal_sender_timeout"));
        let may_fail_over = match settings.durability {
            Some(durability) => durability == Durability::Quorum,
            None => self.local.shard.cluster.is_some(),
        };
        if !may_fail_over
            || is_chosen
            || (1..=SENDER_TIMEOUT_MS_MAX).contains(&session.sender_timeout_ms().await?)
        {
            return Ok(session);
        }
        // A replication session cannot change a setting after its start.
        let peer = session.peer.clone();
        session.close().await;
        let startup = Startup { sender_timeout_ms: Some(SENDER_TIMEOUT_MS_MAX), ..startup };
        connector.open(&self.reactor, &peer, target, startup).await
    }

    /// Whether another member might do better.
    pub(crate) fn is_cut_off(&self) -> bool {
        let reaches_both = self.reaches_postgres.get() && self.reaches_origin.get();
        !reaches_both && !Mutation::KeepStream.is_planted()
    }

    /// Tests the origin while the stream may be waiting for it. An origin that only refuses uploads counts as reachable,
    /// since it would refuse those of every member.
    pub(super) async fn watch_origin(&self) {
        let key = self.entry.settings.location.key(MARKER_NAME);
        loop {
            self.reactor.sleep(RETRY_INTERVAL_MAX).await;
            let is_held_up = matches!(self.entry.status().state, State::Connecting | State::Full);
            let is_reachable = !(self.is_in_cluster && is_held_up && self.reaches_postgres.get())
                || matches!(
                    self.reactor.timeout(ORIGIN_TIME_MAX, self.objects.head(&key)).await,
                    Ok(Ok(_))
                );
            self.reaches_origin.set(is_reachable);
        }
    }
}
