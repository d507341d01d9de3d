//! Keeps the private Postgres server running.

use std::convert::Infallible;
use std::time::Duration;

use nilas_base::Backoff;
use nilas_launcher::postgres::Server;

use super::{Database, Status};

const RESTART_MIN: Duration = Duration::from_millis(100);
const RESTART_MAX: Duration = Duration::from_secs(10);
/// After this the server is aborted, and recovers from its log at the next start.
const STOP_MAX: Duration = Duration::from_secs(3);
/// Postgres itself kills those of its processes that ignore an abort for 5 seconds.
const ABORT_MAX: Duration = Duration::from_secs(15);

/// Starts the server whenever it is not running, also if it is installed only later. The caller owns `server`, so that
/// it can cancel this function and then stop the server cleanly.
pub(super) async fn supervise(database: &Database, server: &mut Option<Server>) -> Infallible {
    let Some(directory) = &database.managed else { return std::future::pending().await };
    let mut backoff = Backoff::new(RESTART_MIN, RESTART_MAX);
    loop {
        match directory.start().await {
            Ok(Some(started)) => {
                // Every topic fires when the connection is made.
                let mut connected = database.subscribe("connected");
                let ended = server.insert(started).wait().await;
                *server = None;
                if connected.take() {
                    backoff.reset();
                }
                let cause =
                    ended.map_or_else(|it| it.to_string(), |()| "it was stopped".to_owned());
                database.report(format!("the managed Postgres is being restarted: {cause}"));
            }
            // The previous server is still ending, or belongs to another platform with the same directory.
            Ok(None) if database.status() == Status::Ready => {}
            Ok(None) => backoff.reset(),
            Err(error) => database.report(cannot_start(&error)),
        }
        tokio::time::sleep(backoff.advance()).await;
    }
}

pub(super) fn cannot_start(error: &std::io::Error) -> String {
    format!("the managed Postgres cannot start: {error}")
}

/// Waits for the server to end, so that the directory of a stopped platform can be copied.
pub(super) async fn stop(server: Option<Server>) {
    let Some(mut server) = server else { return };
    if !matches!(tokio::time::timeout(STOP_MAX, server.stop()).await, Ok(Ok(()))) {
        tracing::warn!("the managed Postgres did not stop cleanly, and recovers at the next start");
        let _ = tokio::time::timeout(ABORT_MAX, server.abort()).await;
    }
}
