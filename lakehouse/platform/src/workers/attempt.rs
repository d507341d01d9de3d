//! Runs one attempt of a job: prepares its code and credentials, and has the runner supervise it.
//! Jobs come through [`run`]. A check builds an [`Attempt`] itself, and has no job.

mod assignment;
pub(crate) mod forgotten;
pub(crate) mod keys;
pub(crate) mod late;
mod outage;
mod outputs;

use std::collections::BTreeMap;
use std::sync::Arc;

use nilas_launcher::Spec;
use tokio_util::sync::CancellationToken;

use self::keys::DirectWrites;
use crate::shared::harness::{CoveredIntervals, Failure, MergedKeys, Position};
use crate::shared::logs::{self, Kind, Log};
use crate::shared::pods;
use crate::shared::record::Placement;
use crate::shared::registry::Deployed;
use crate::shared::runner::{Program, stopped};
use crate::shared::services::capacity::{Demand, Reservation, WAITING_FOR_ROOM};
use crate::shared::tables::TableName;
use crate::workers::jobs::{Job, Outcome};
use crate::workers::{Workers, queues, subscribers};

/// One execution of a deployment's program.
pub(crate) struct Attempt<'a> {
    pub workers: &'a Workers,
    pub deployed: &'a Deployed,
    pub run_id: i64,
    /// Counted from 1.
    pub number: i64,
    /// The trigger's identity, which all attempts share.
    pub identity: &'a str,
    /// The subject of its credentials.
    pub subject: &'a str,
    pub event: &'a str,
    /// Whether the program may have run for this job before.
    pub has_run: bool,
    /// For a subscription's event, the position that each output table gets with its rows.
    pub positions: Option<&'a BTreeMap<TableName, Position>>,
    /// The same for an interval.
    pub intervals: Option<&'a BTreeMap<TableName, CoveredIntervals>>,
    /// A URL that replaces those of `nilas-query` and the platform.
    pub proxy: Option<&'a str>,
    pub log: &'a Log,
    /// Kills the program.
    pub stop: &'a CancellationToken,
}

/// Runs a claimed job. Its log is stored before this returns, so whoever sees the outcome can read all of it.
pub(crate) async fn run(workers: &Arc<Workers>, job: &Job, stop: CancellationToken) -> Outcome {
    let deployed: Deployed = match serde_json::from_value(job.record.clone()) {
        Ok(deployed) => deployed,
        Err(error) => {
            return Outcome::Failed(format!("cannot read the record ({error}); deploy it again"));
        }
    };
    let (log, entries) = Log::new();
    let execute = async move {
        let attempt = Attempt {
            workers,
            deployed: &deployed,
            run_id: job.run.job,
            number: job.run.generation,
            identity: &job.identity,
            subject: &job.run.to_string(),
            event: &job.event,
            has_run: job.run.generation > 1,
            positions: None,
            intervals: None,
            proxy: None,
            log: &log,
            stop: &stop,
        };
        log.write(Kind::Start, format!("revision {}", job.revision)).await;
        let outcome = Box::pin(attempt.run_job(job)).await;
        match &outcome {
            Outcome::Succeeded => log.write(Kind::End, "succeeded").await,
            Outcome::Failed(message) | Outcome::Fatal(message) | Outcome::Interrupted(message) => {
                log.write(Kind::Error, message).await
            }
            Outcome::Postponed(message) => log.write(Kind::Warning, message).await,
        }
        outcome
    };
    tokio::join!(execute, logs::store(workers, &job.run, entries)).0
}

impl Attempt<'_> {
    async fn run_job(&self, job: &Job) -> Outcome {
        let cancelled = || Outcome::Failed(stopped().message);
        if self.number > 1 {
            let waiting = outage::wait(self.workers, &self.deployed.record);
            match self.stop.run_until_cancelled(waiting).await {
                Some(Some(cause)) => {
                    return Outcome::Postponed(format!("the run waits, because {cause}"));
                }
                Some(None) => {}
                None => return cancelled(),
            }
        }
        let Err(failure) = Box::pin(subscribers::run(self)).await else {
            return Outcome::Succeeded;
        };
        self.stop.run_until_cancelled(self.judge(job, failure)).await.unwrap_or_else(cancelled)
    }

    /// Decides whose fault a failure is: Nilas's, a message's or the program's.
    async fn judge(&self, job: &Job, failure: Failure) -> Outcome {
        let (workers, record) = (self.workers, &self.deployed.record);
        let Failure { mut message, is_fatal, is_outage, is_before_start, .. } = failure;
        if is_outage {
            return Outcome::Interrupted(message);
        }
        if !is_fatal && let Some(cause) = outage::find(workers, record).await {
            return Outcome::Interrupted(format!("{cause}; meanwhile, {message}"));
        }
        let consequence = if is_before_start {
            queues::split::stop_queue(workers, job).await
        } else {
            queues::split::after_failure(self, job, is_fatal).await
        };
        match consequence {
            Ok(Some(consequence)) => message = format!("{consequence}: {message}"),
            Ok(None) => {}
            Err(error) => return Outcome::Interrupted(format!("{error}; before that, {message}")),
        }
        if is_fatal { Outcome::Fatal(message) } else { Outcome::Failed(message) }
    }

    /// Executes a job's attempt, unless that could repeat a write or undo a later one.
    pub(super) async fn execute_checked(&self) -> Result<MergedKeys, Failure> {
        let writes = keys::check(self).await?;
        late::check(self).await?;
        let mut result = self.execute_with(writes).await;
        if let (Err(failure), DirectWrites::Refused(since)) = (&mut result, writes) {
            let refusal = keys::refusal(self.run_id, since);
            failure.message =
                format!("{}; if a write was refused, that is because {refusal}", failure.message);
        }
        result
    }

    /// Runs the program and commits its outputs.
    pub(crate) async fn execute(&self) -> Result<(), Failure> {
        self.execute_with(DirectWrites::Allowed).await.map(drop)
    }

    async fn execute_with(&self, writes: DirectWrites) -> Result<MergedKeys, Failure> {
        let Attempt { workers, deployed, log, stop, .. } = *self;
        let program = Program { context: workers, deployed, log, stop };
        let mut spec = Spec::default();
        let mut _reservation = None;
        let prepare = async {
            match deployed.record.placement {
                Placement::Local => _reservation = Some(self.reserve().await?),
                Placement::Kubernetes => self.prepare_pod(&mut spec).await,
            }
            // The credentials come second, since an installation can take longer than they last.
            let code = program.add_code(&mut spec).await?;
            assignment::build(self, &code, writes, &mut spec)
                .await
                .map(|assignment| (assignment, code))
        };
        let prepared = stop.run_until_cancelled(Box::pin(prepare)).await;
        let (assignment, _code) = prepared.ok_or_else(stopped)?.map_err(Failure::before_start)?;
        program.supervise(spec, &assignment, deployed.record.timeout()).await
    }

    /// The wait does not count towards the timeout.
    async fn reserve(&self) -> Result<Reservation, Failure> {
        let (capacity, record) = (&self.workers.capacity, &self.deployed.record);
        let demand = Demand::of(self.workers, record).map_err(Failure::retryable)?;
        if let Some(reservation) = capacity.try_reserve(&demand) {
            return Ok(reservation);
        }
        self.log.write(Kind::Warning, WAITING_FOR_ROOM).await;
        Ok(capacity.reserve(&demand).await)
    }

    async fn prepare_pod(&self, spec: &mut Spec) {
        let record = &self.deployed.record;
        spec.name = format!("{}/{}/{}", record.name, self.run_id, self.number);
        spec.pod = pods::options(record, self.log.warner());
        spec.pod.run = Some((self.run_id, self.number));
        spec.pod.wait_max = Some(record.timeout());
        pods::leftovers::await_runs(self.workers, &record.name).await;
    }
}
