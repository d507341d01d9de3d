//! Chooses the leader with an advisory lock, which a connection of its own holds.
//!
//! The holder names itself in the table `leader`. Losing the connection ends nothing: a leader resigns only when it
//! finds another name there. So two processes can both lead while one of them is cut off from Postgres. What must
//! never run twice is therefore guarded by a file lock or a Pod's name, and not by this election.
//!
//! Volumes and data directories are on the leader's machine, so a restart of Postgres should not move the lead. A process
//! that finds the lock free leaves it to the previous leader for a while, if that one still responds.

use std::convert::Infallible;
use std::time::Duration;

use http::Request;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::Client;

use crate::shared::Context;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::postgres::in_time;

/// A statement that waited for the lock would hold a snapshot, and keep `VACUUM` from cleaning the job queue.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a running leader has to take the lock again.
const PRECEDENCE: Duration = Duration::from_secs(15);
const PROBE_TIME_MAX: Duration = Duration::from_secs(5);
/// Postgres frees the lock 20 seconds after the leader's machine has vanished.
const KEEPALIVE: &str =
    "SET tcp_keepalives_idle = 5; SET tcp_keepalives_interval = 5; SET tcp_keepalives_count = 3";
const TRY_LOCK: &str = "SELECT pg_try_advisory_lock(hashtext('nilas services'), 0)";

/// Keeps `is_elected` up to date.
pub(super) async fn campaign(context: &Context) -> Infallible {
    let id = uuid::Uuid::new_v4().to_string();
    loop {
        context.database.ready().await;
        if let Err(error) = hold_lock(context, &id).await {
            tracing::debug!("the election of a leader starts again: {error}");
        }
        pause(context).await;
    }
}

/// Ends a round that was lost or failed.
async fn pause(context: &Context) {
    context.services.has_campaigned.send_replace(true);
    sleep(POLL_INTERVAL).await;
}

/// The URL of the process that was last elected. In a managed Postgres it must still be connected, since the row may
/// name an earlier port, or the original of a copied directory.
pub(super) async fn leader_url(context: &Context) -> Result<Option<String>> {
    let select = "SELECT url FROM leader WHERE url <> '' AND ($1 OR pid IN (SELECT pid FROM pg_stat_activity))";
    let client = context.database.client().await?;
    Ok(client.query_opt(select, &[&context.database.is_shared()]).await?.map(|row| row.get(0)))
}

/// Waits for the lock, and holds it until the connection ends.
async fn hold_lock(context: &Context, id: &str) -> Result<()> {
    let (client, connection) = context.database.dedicated_client().await?;
    let hold = async {
        take_lock(context, &client, id).await?;
        context.services.is_elected.send_replace(true);
        context.services.has_campaigned.send_replace(true);
        std::future::pending().await
    };
    tokio::select! {
        () = connection => Err(ErrorKind::Unavailable.error("Postgres closed the connection")),
        failed = hold => failed,
    }
}

async fn take_lock(context: &Context, client: &Client, id: &str) -> Result<()> {
    let own_url = context.platform.advertised_url();
    let query = |sql| in_time(async move { Ok(client.query_one(sql, &[]).await?) });
    client.batch_execute(KEEPALIVE).await?;
    let mut free_since = None;
    loop {
        let has_lock: bool = query(TRY_LOCK).await?.get(0);
        let leader = query("SELECT id, url FROM leader").await?;
        let (leader_id, leader_url): (&str, &str) = (leader.get(0), leader.get(1));
        let is_another = !leader_id.is_empty() && leader_id != id;
        if is_another && context.services.is_elected.send_replace(false) {
            tracing::warn!("{leader_url} has taken over the containers and databases");
        }
        if has_lock {
            let must_wait = is_another
                && context.database.is_shared()
                && leader_url != own_url
                && free_since.get_or_insert_with(Instant::now).elapsed() < PRECEDENCE
                && responds(context, leader_url).await;
            if !must_wait {
                let update = "UPDATE leader SET id = $1, url = $2, pid = pg_backend_pid()";
                client.execute(update, &[&id, &own_url]).await?;
                return Ok(());
            }
            query("SELECT pg_advisory_unlock_all()").await?;
        } else {
            free_since = None;
        }
        pause(context).await;
    }
}

pub(super) async fn responds(context: &Context, url: &str) -> bool {
    let Ok(request) = Request::get(format!("{url}/healthz")).body(String::new().into()) else {
        return false;
    };
    let response = timeout(PROBE_TIME_MAX, context.platform.transport.clone().send(request)).await;
    matches!(response, Ok(Ok(_)))
}
