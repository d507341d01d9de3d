//! One attempt at a claimed job: runs it, renews its lease, and stops it when the lease or the job is withdrawn.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::{Job, Outcome};
use crate::shared::credentials::RunId;
use crate::shared::error::Result;
use crate::shared::postgres::Wakeup;
use crate::workers::Workers;

pub(super) const LEASE: Duration = Duration::from_secs(30);
/// A run is stopped this long after its last renewal was sent, so that it has ended before its lease does.
const LEASE_TRUSTED: Duration = Duration::from_secs(27);
const RENEWAL: Duration = Duration::from_secs(5);
const RENEWAL_RETRY: Duration = Duration::from_secs(1);
const ERROR_CHARACTERS_MAX: usize = 4096;

/// The arguments of `end_attempt` in Postgres.
pub(super) struct Ended {
    pub run: RunId,
    pub outcome: &'static str,
    pub message: Option<String>,
}

pub(super) async fn run(
    workers: Arc<Workers>,
    job: Job,
    leased_at: Instant,
    cancelled: Wakeup,
) -> Ended {
    let stop = CancellationToken::new();
    let mut running = pin!(launch(&workers, &job, stop.clone()));
    let interrupted = async {
        let held = hold_lease(&workers, &job.run, leased_at, cancelled);
        workers.shutdown.run_until_cancelled(held).await.unwrap_or("the platform was stopped")
    };
    let (outcome, message) = tokio::select! {
        outcome = &mut running => match outcome {
            Outcome::Succeeded => ("succeeded", None),
            Outcome::Failed(message) => ("failed", Some(message)),
            Outcome::Fatal(message) => ("fatal", Some(message)),
            Outcome::Interrupted(message) => ("interrupted", Some(message)),
            Outcome::Postponed(message) => ("postponed", Some(message)),
        },
        reason = interrupted => {
            stop.cancel();
            match running.await {
                Outcome::Succeeded => ("succeeded", None),
                _ => ("stopped", Some(reason.to_owned())),
            }
        }
    };
    // Postgres refuses zero bytes, and would then refuse every result that shares the statement.
    let storable =
        |text: String| text.chars().filter(|it| *it != '\0').take(ERROR_CHARACTERS_MAX).collect();
    Ended { run: job.run.clone(), outcome, message: message.map(storable) }
}

async fn launch(workers: &Arc<Workers>, job: &Job, stop: CancellationToken) -> Outcome {
    // The registry never stores this. `cargo perf workers` does, to measure the queue without a program.
    if job.record.is_null() {
        return Outcome::Succeeded;
    }
    crate::workers::attempt::run(workers, job, stop).await
}

/// Renews the lease for as long as the run may continue, and then returns why it may not.
async fn hold_lease(
    workers: &Workers,
    run: &RunId,
    mut leased_at: Instant,
    mut cancelled: Wakeup,
) -> &'static str {
    let mut pause = RENEWAL;
    loop {
        let renewal = async {
            tokio::select! {
                () = sleep(pause) => {}
                () = cancelled.changed() => {}
            }
            (Instant::now(), renew(workers, run).await)
        };
        let Ok((sent_at, renewed)) = timeout_at(leased_at + LEASE_TRUSTED, renewal).await else {
            return "the platform could not renew its lease in Postgres";
        };
        match renewed {
            Ok(true) => (leased_at, pause) = (sent_at, RENEWAL),
            // If the generation has ended instead, Postgres ignores this reason.
            Ok(false) => return "the run was cancelled",
            Err(_) => pause = RENEWAL_RETRY,
        }
    }
}

/// Whether the run may continue.
async fn renew(workers: &Workers, run: &RunId) -> Result<bool> {
    let update = "UPDATE jobs SET lease_until = now() + make_interval(secs => $3)
        WHERE id = $1 AND generation = $2 AND state = 'running' AND NOT is_cancelling";
    let client = workers.database.reserved_client().await?;
    Ok(client.execute(update, &[&run.job, &run.generation, &LEASE.as_secs_f64()]).await? == 1)
}
