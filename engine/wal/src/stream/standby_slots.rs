//! Advances the stream's slot on the other hosts of its connection string. A demoted primary keeps its slot, which would
//! retain WAL until its disk is full. The slot is not dropped, since it keeps what the stream needs after the next failover.

use std::convert::Infallible;
use std::time::Duration;

use nilas_base::Backoff;
use nilas_net::postgres::{Host, Target};

use super::Stream;
use crate::Problem;
use crate::archive::Marker;
use crate::name::Lsn;
use crate::protocol::{self, Reply};
use crate::session::{Session, Startup};

/// The pause doubles from one round to the next, since a demoted primary usually returns soon after the switchover.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(60);

impl Stream {
    /// Runs while the stream receives from `source`.
    pub(super) async fn keep_advancing_slots(&self, source: &Host) -> Infallible {
        let connector = &self.entry.settings.connector;
        let mut backoff = Backoff::new(INTERVAL_MIN, INTERVAL_MAX);
        let is_other = |host: &&Host| (&host.name, host.port) != (&source.name, source.port);
        loop {
            self.reactor.sleep(backoff.advance()).await;
            for host in connector.string.hosts.iter().filter(is_other) {
                let advancing = async {
                    let opening =
                        connector.open(&self.reactor, host, Target::Standby, Startup::CHECK);
                    let mut session = opening.await?;
                    let result = self.advance_slot(&mut session).await;
                    session.close().await;
                    result
                };
                if let Err(problem) = advancing.await {
                    let (stream, cause) = (&self.entry.settings.name, problem.message());
                    tracing::debug!(stream, "the slot on {host} was not advanced: {cause}");
                }
            }
        }
    }

    async fn advance_slot(&self, session: &mut Session) -> Result<(), Problem> {
        let (slot, location) = (&self.entry.settings.slot, &self.entry.settings.location);
        let Some(retained) = self.slot_position(session).await? else { return Ok(()) };
        let size = session.segment_size().await?;
        let identity = session.query("IDENTIFY_SYSTEM").await?;
        let server = Marker::new(identity.get(0)?, size, true);
        let (timeline, server_end): (u32, Lsn) = (identity.get(1)?, identity.get(2)?);
        let is_same_system =
            self.marker.borrow().as_ref().is_some_and(|it| it.accepts(&server, location).is_ok());
        let (own_timeline, durable) = self.durable.get();
        // An odd position is never the end of a segment, which `boundary` takes for proof that the server has sent it.
        let position = Lsn(durable.min(server_end).0.saturating_sub(1) | 1);
        if !is_same_system || timeline != own_timeline || size.round_down(position) <= retained {
            return Ok(());
        }
        session.send(&format!("START_REPLICATION SLOT \"{slot}\" PHYSICAL {server_end}")).await?;
        loop {
            match session.connection.next().await? {
                Reply::CopyBoth => {
                    let report = protocol::report(position, self.reactor.clock().wall(), true);
                    session.connection.send(report).await?;
                }
                Reply::Keepalive { .. } => return Ok(()),
                Reply::Error(error) => return Err(error.into()),
                _ => {}
            }
        }
    }
}
