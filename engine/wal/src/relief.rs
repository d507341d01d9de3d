//! Moves a stream away from an owner that is alive, but cut off from Postgres or from the origin. The owner then says that
//! it is not busy, and another member takes the log over if it reaches both. When Postgres is down for all members, the
//! stream therefore stays where it is. Safety does not depend on any of this: the takeover fences the old owner.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nilas_durable::{Local, Objects};
use nilas_net::postgres::Target;

use crate::Problem;
use crate::archive::{MARKER_BYTES_MAX, MARKER_NAME, Marker};
use crate::handle::Entry;
use crate::session::Startup;
use crate::stream::RETRY_INTERVAL_MAX;

/// The pause between two checks. It is longer than that between the owner's attempts, so an owner that merely has not
/// noticed the end of an outage yet has done so by the second check.
const CHECK_INTERVAL: Duration = RETRY_INTERVAL_MAX.saturating_add(Duration::from_secs(1));
/// How many checks in a row must speak for a move.
const CHECKS_MIN: u32 = 2;

/// Runs on the home shard of the entry's log, on every member that has the entry.
pub(crate) async fn stand_by(local: Rc<Local>, entry: Arc<Entry>) {
    let mut checks = 0;
    loop {
        local.shard.reactor.sleep(CHECK_INTERVAL).await;
        let should_move =
            local.is_owner_idle(&entry.log).await && can_stream(&local, &entry).await == Ok(true);
        checks = if should_move { checks + 1 } else { 0 };
        if checks == CHECKS_MIN {
            checks = 0;
            let stream = &entry.settings.name;
            match local.acquire_log(&entry.log).await {
                Ok(_) => tracing::warn!(
                    stream,
                    "took the WAL stream over from a member that could not receive or archive it; \
                     check that member's access to Postgres and to the origin"
                ),
                Err(error) => tracing::debug!(stream, %error, "a WAL stream was not taken over"),
            }
        }
    }
}

/// Whether this node reaches the bucket, and a server that can continue the archive in it.
async fn can_stream(local: &Rc<Local>, entry: &Entry) -> Result<bool, Problem> {
    let (connector, location) = (&entry.settings.connector, &entry.settings.location);
    let mut session = connector.open_any(&local.shard.reactor, Startup::CHECK).await?;
    // Where `host=localhost` names another server on each member, a restart of the primary must not move the stream.
    if session.is_standby && matches!(connector.string.target, None | Some(Target::Any)) {
        return Ok(false);
    }
    let size = session.segment_size().await?;
    let server = Marker::new(session.query("IDENTIFY_SYSTEM").await?.get(0)?, size, true);
    let objects = Objects::new(local, location.bucket.clone());
    let Some(stored) = objects.get(&location.key(MARKER_NAME), None, MARKER_BYTES_MAX).await?
    else {
        return Ok(true);
    };
    Ok(Marker::decode(&stored.bytes, location).and_then(|it| it.accepts(&server, location)).is_ok())
}
