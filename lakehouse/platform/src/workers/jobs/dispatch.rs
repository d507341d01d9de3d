//! The loop that claims jobs and stores their results. One statement does both, so under load several jobs share each
//! of Postgres's syncs.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;
use tokio_postgres::Row;

use super::attempt::{self, Ended, LEASE};
use super::{CANCEL_TOPIC, Job, TOPIC};
use crate::shared::credentials::RunId;
use crate::shared::error::Result;
use crate::shared::mutation::{Mutation, is_planted};
use crate::shared::postgres::{self, Status};
use crate::workers::Workers;

const RETRY: Duration = Duration::from_secs(1);

struct Dispatcher {
    workers: Arc<Workers>,
    running: JoinSet<Ended>,
    /// Results that Postgres has not confirmed. Nothing is claimed without storing them, so `runs_max` bounds them.
    ended: Vec<Ended>,
    /// The deployment that had the last turn.
    previous: String,
}

/// Runs jobs until shutdown, and then hands back those that were interrupted.
pub(crate) async fn run(workers: Arc<Workers>) {
    let mut wakeup = workers.database.subscribe(TOPIC);
    let mut dispatcher = Dispatcher {
        workers: Arc::clone(&workers),
        running: JoinSet::new(),
        ended: Vec::new(),
        previous: String::new(),
    };
    let mut confirmations = workers.journal.freshness.subscribe();
    while !workers.shutdown.is_cancelled() {
        while let Some(joined) = dispatcher.running.try_join_next() {
            dispatcher.collect(joined);
        }
        wakeup.take();
        let slots = dispatcher.free_slots();
        let pause = dispatcher.exchange(slots).await.unwrap_or_else(|error| {
            if workers.database.status() == Status::Ready {
                tracing::warn!("cannot claim jobs, and trying again in {RETRY:?}: {error}");
            }
            Some(RETRY)
        });
        let has_room = dispatcher.free_slots() > 0;
        tokio::select! {
            Some(joined) = dispatcher.running.join_next() => dispatcher.collect(joined),
            () = wakeup.changed(), if has_room => {}
            _ = confirmations.changed() => {}
            () = workers.sleep(pause) => {}
            () = workers.shutdown.cancelled() => {}
        }
    }
    while let Some(joined) = dispatcher.running.join_next().await {
        dispatcher.collect(joined);
    }
    if !dispatcher.ended.is_empty()
        && let Err(error) = dispatcher.exchange(0).await
    {
        tracing::warn!("cannot hand back jobs, which continue when their leases expire: {error}");
    }
}

impl Dispatcher {
    fn free_slots(&self) -> usize {
        self.workers.platform.settings.runs_max - self.running.len()
    }

    fn collect(&mut self, joined: Result<Ended, JoinError>) {
        match joined {
            Ok(ended) => self.ended.push(ended),
            Err(error) => tracing::error!("a job is retried when its lease expires: {error}"),
        }
    }

    /// Stores the results and starts up to `slots` jobs. Returns the time until the next retry or the end of a lease.
    async fn exchange(&mut self, slots: usize) -> Result<Option<Duration>> {
        // Both precede the claim: no cancellation is missed, and the lease ends here before it does in Postgres.
        let cancelled = self.workers.database.subscribe(CANCEL_TOPIC);
        let leased_at = Instant::now();
        let rows = self.call(i32::try_from(slots).unwrap_or(i32::MAX)).await?;
        let stored = std::mem::take(&mut self.ended);
        let mut pause = None;
        for row in rows {
            match (row.get::<_, Option<i64>>("id"), row.get("state")) {
                (None, _) => pause = postgres::pause(row.get("sleep_seconds")),
                (Some(_), Some("running")) => {
                    let job = claimed(&row);
                    self.previous.clone_from(&job.run.deployment);
                    let workers = Arc::clone(&self.workers);
                    self.running.spawn(attempt::run(workers, job, leased_at, cancelled.clone()));
                }
                (Some(id), Some(state)) => {
                    self.workers.metrics.count_attempt(state);
                    if stored.iter().all(|it| it.run.job != id) {
                        self.workers.pods.lease_expired.notify_one();
                    }
                }
                (Some(id), None) => {
                    tracing::warn!(
                        "the result of run {id} is ignored: its attempt had already ended"
                    );
                }
            }
        }
        assert!(self.running.len() <= self.workers.platform.settings.runs_max);
        Ok(pause)
    }

    async fn call(&self, slots: i32) -> Result<Vec<Row>> {
        let is_fenced = !is_planted(Mutation::OldGenerationAccepted);
        let ended = || self.ended.iter();
        let ids: Vec<_> = ended().map(|it| it.run.job).collect();
        let generations: Vec<_> =
            ended().map(|it| is_fenced.then_some(it.run.generation)).collect();
        let outcomes: Vec<_> = ended().map(|it| it.outcome).collect();
        let messages: Vec<_> = ended().map(|it| it.message.as_deref()).collect();
        let (previous, lease) = (&self.previous, LEASE.as_secs_f64());
        let client = self.workers.database.reserved_client().await?;
        let call =
            client.prepare_cached("SELECT * FROM dispatch($1, $2, $3, $4, $5, $6, $7)").await?;
        // The jobs of a restored database must not run with code that has since been replaced.
        let is_fresh = self.workers.journal.freshness.is_confirmed(self.workers.database.epoch());
        let slots = if is_fresh { slots } else { 0 };
        Ok(client
            .query(&call, &[&ids, &generations, &outcomes, &messages, &slots, previous, &lease])
            .await?)
    }
}

fn claimed(row: &Row) -> Job {
    let generation: i64 = row.get("generation");
    Job {
        run: RunId { deployment: row.get("deployment"), job: row.get("id"), generation },
        identity: row.get("identity"),
        revision: row.get("revision"),
        record: row.get("record"),
        event: row.get("event"),
    }
}
