//! Deletes the Pods of processes that have died. A run's Pod is left over once its generation has ended in Postgres.
//! All other Pods belong to the leader, so a new leader deletes those that it did not start.

use std::sync::Arc;
use std::time::Duration;

use axum::BoxError;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::shared::Context;
use crate::shared::postgres::in_time;

const RETRY: Duration = Duration::from_secs(10);
/// How often the Pods of other processes are looked at, while there are any.
const INTERVAL: Duration = Duration::from_secs(30);
/// How long a run waits for its deployment's leftovers to stop. Those on a lost node never do.
const WAIT_MAX: Duration = Duration::from_secs(10);
const WAIT_STEP: Duration = Duration::from_millis(500);

/// The Pods of other processes' runs.
#[derive(Default)]
struct Found {
    live: usize,
    left_over: usize,
}

/// Deletes left-over runs at the start, and whenever a lease has expired.
pub(crate) async fn run(context: Arc<Context>) {
    if context.platform.settings.kubernetes_namespace.is_none() {
        return;
    }
    let sweeps = async {
        loop {
            let pause = match delete_runs(&context, None).await {
                Ok(found) => (found.live > 0).then_some(INTERVAL),
                Err(error) => Some(report(&error)),
            };
            tokio::select! {
                () = context.pods.lease_expired.notified() => {}
                () = context.sleep(pause) => {}
            }
        }
    };
    context.shutdown.run_until_cancelled(sweeps).await;
}

/// Deletes the replicas and databases of earlier leaders.
pub(crate) async fn serve(context: &Context, term: &CancellationToken) {
    if context.platform.settings.kubernetes_namespace.is_none() {
        return;
    }
    let sweep = async {
        while let Err(error) = delete_services(context).await {
            sleep(report(&error)).await;
        }
    };
    term.run_until_cancelled(sweep).await;
}

/// Keeps a deployment within its `concurrency`, which counts only the runs that are live in Postgres.
pub(crate) async fn await_runs(context: &Context, deployment: &str) {
    let wait = async {
        while delete_runs(context, Some(deployment)).await.is_ok_and(|it| it.left_over > 0) {
            sleep(WAIT_STEP).await;
        }
    };
    let _ = timeout(WAIT_MAX, wait).await;
}

/// Returns the time until the next try.
fn report(error: &BoxError) -> Duration {
    tracing::warn!("cannot delete left-over Pods, and trying again in {RETRY:?}: {error}");
    RETRY
}

async fn delete_services(context: &Context) -> Result<(), BoxError> {
    let launcher = super::launcher(context).await?;
    for pod in launcher.list(None).await? {
        if !pod.is_own && pod.run.is_none() {
            launcher.delete(&pod).await?;
        }
    }
    Ok(())
}

/// A job is claimed before its Pod is created, and is read here after that, so no live run is taken for ended.
async fn delete_runs(context: &Context, deployment: Option<&str>) -> Result<Found, BoxError> {
    let launcher = super::launcher(context).await?;
    let mut pods = launcher.list(deployment).await?;
    pods.retain(|pod| !pod.is_own && pod.run.is_some());
    if pods.is_empty() {
        return Ok(Found::default());
    }
    let select = "SELECT id, generation FROM jobs WHERE state = 'running'";
    let read = async { Ok(context.database.client().await?.query(select, &[]).await?) };
    let rows = in_time(read).await?;
    let is_live = |run| rows.iter().any(|row| run == (row.get(0), row.get(1)));
    let (live, left_over): (Vec<_>, Vec<_>) =
        pods.into_iter().partition(|pod| pod.run.is_some_and(is_live));
    for pod in &left_over {
        launcher.delete(pod).await?;
    }
    Ok(Found { live: live.len(), left_over: left_over.len() })
}
