//! One thread's part of a stream: a task for each connection. A free connection takes the next
//! request of the schedule and waits until it is due, so the pool is a first-come-first-served
//! queue, and time spent waiting for a connection counts as latency.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::mpsc::Sender;
use std::task::{Poll, Waker};
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_shards::Reactor;

use super::connection::Connection;
use super::response::Reading;
use super::schedule::{Limit, Schedule, Share};
use super::{Job, Operation, Source, Stream, Tally};
use crate::error::{Error, Result};

/// A request or a connect that takes longer has failed.
const REQUEST_MAX: Duration = Duration::from_secs(60);
/// How long after a phase's end its backlog is still sent.
const DRAIN_MAX: Duration = Duration::from_secs(10);
/// Jobs that are looked at beforehand, to allocate the histograms of their operations.
const JOBS_PREVIEWED: u64 = 64;

pub(super) struct Client {
    reactor: Reactor,
    stream: Stream,
    share: Share,
    state: RefCell<State>,
}

struct State {
    source: Source,
    schedule: Schedule,
    number: u64,
    /// `None` stands for a connection that must be opened again.
    idle: Vec<Option<Connection>>,
    running: usize,
    /// One for each round of the phase. A request belongs to the round in which it was due.
    tallies: Vec<Tally>,
    /// When each round ends, from the start of the phase.
    ends: Vec<Duration>,
    /// The latest round of which a request was sent.
    round: usize,
    /// Told each time that `round` advances.
    boundaries: Option<Sender<()>>,
    failure: Option<Error>,
    waiter: Option<Waker>,
}

impl State {
    fn round_of(&self, due: Monotonic) -> usize {
        let offset = due.since(self.schedule.began);
        self.ends.partition_point(|end| *end <= offset)
    }

    /// Notes that a request is being sent, and gives its round.
    fn enter_round(&mut self, due: Monotonic) -> usize {
        let round = self.round_of(due);
        while self.round < round {
            self.round += 1;
            let _ = self.boundaries.as_ref().map(|boundaries| boundaries.send(()));
        }
        round
    }
}

impl Client {
    pub(super) async fn connect(
        reactor: &Reactor,
        stream: Stream,
        share: Share,
    ) -> Result<Rc<Client>> {
        let mut idle = Vec::new();
        for _ in (share.thread..stream.connections).step_by(share.threads) {
            let opening = Connection::open(reactor, &stream.destination);
            idle.push(Some(reactor.timeout(REQUEST_MAX, opening).await.map_err(|_| timed_out())??));
        }
        let state = RefCell::new(State {
            source: (stream.source)(),
            schedule: Schedule::new(stream.pace, share, Limit::Requests(0), Monotonic(0), 0),
            number: stream.first + share.thread as u64,
            idle,
            running: 0,
            tallies: vec![Tally::default()],
            ends: Vec::new(),
            round: 0,
            boundaries: None,
            failure: None,
            waiter: None,
        });
        Ok(Rc::new(Client { reactor: reactor.clone(), stream, share, state }))
    }

    /// Begins a phase of consecutive rounds on one schedule.
    pub(super) fn start_rounds(
        self: &Rc<Client>,
        ends: Vec<Duration>,
        boundaries: Option<Sender<()>>,
    ) -> Result<()> {
        let limit = Limit::Time(*ends.last().expect("there is a round"));
        let (mut state, mut empty) = (self.state.borrow_mut(), Tally::default());
        for number in state.number..state.number + JOBS_PREVIEWED {
            empty.by_operation.entry(operation(&(state.source)(number)?)).or_default();
        }
        state.tallies = vec![empty; ends.len()];
        (state.ends, state.round, state.boundaries) = (ends, 0, boundaries);
        drop(state);
        self.start(limit);
        Ok(())
    }

    /// Begins a phase.
    pub(super) fn start(self: &Rc<Client>, limit: Limit) {
        let mut state = self.state.borrow_mut();
        state.running = state.idle.len();
        for mut connection in state.idle.drain(..) {
            let client = Rc::clone(self);
            self.reactor.spawn(async move {
                let failure = client.work(&mut connection).await.err();
                let mut state = client.state.borrow_mut();
                state.failure = state.failure.take().or(failure);
                state.idle.push(connection);
                state.running -= 1;
                state.waiter.take().into_iter().for_each(Waker::wake);
            });
        }
        let now = self.reactor.clock().now();
        state.schedule = Schedule::new(self.stream.pace, self.share, limit, now, state.number);
    }

    pub(super) fn is_running(&self) -> bool {
        let state = self.state.borrow();
        state.running > 0 && state.failure.is_none()
    }

    /// Waits for the phase's last response, or its first failure.
    pub(super) async fn finish(&self) -> Result<Vec<Tally>> {
        poll_fn(|context| {
            self.state.borrow_mut().waiter = Some(context.waker().clone());
            if self.is_running() { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
        self.take_tallies()
    }

    /// What was seen since the last call, or the first failure.
    pub(super) fn take_tallies(&self) -> Result<Vec<Tally>> {
        let mut state = self.state.borrow_mut();
        state.boundaries = None;
        let mut tallies = std::mem::replace(&mut state.tallies, vec![Tally::default()]);
        let (mut start, mut finished) = (Duration::ZERO, Duration::ZERO);
        for (tally, end) in tallies.iter_mut().zip(std::mem::take(&mut state.ends)) {
            // A round lasts from the last response of the one before to its own last response.
            let previous = finished;
            finished = finished.max(tally.elapsed).max(end);
            tally.elapsed = (finished - previous).max(end - start);
            tally.next = state.number;
            tally.by_operation.retain(|_, latencies| latencies.count() > 0);
            start = end;
        }
        state.failure.take().map_or(Ok(tallies), Err)
    }

    async fn work(&self, connection: &mut Option<Connection>) -> Result<()> {
        let clock = self.reactor.clock();
        let mut free_at = clock.now();
        while let Some((due, job, reading)) = self.next_job(free_at)? {
            if due > free_at {
                self.reactor.sleep_until(due).await;
            }
            let round = self.state.borrow_mut().enter_round(due);
            let sent_at = clock.now();
            let lag = sent_at.since(due.max(free_at));
            let performing = self.perform(connection, &job, reading);
            let outcome = self.reactor.timeout(REQUEST_MAX, performing).await;
            free_at = clock.now();
            let state = &mut *self.state.borrow_mut();
            // The tallies are gone if another connection has failed the phase.
            let Some(tally) = state.tallies.get_mut(round) else { break };
            tally.elapsed = free_at.since(state.schedule.began);
            match outcome.unwrap_or_else(|_| Err(timed_out())) {
                Ok((read_bytes, written_bytes)) => {
                    let latencies = tally.by_operation.entry(operation(&job)).or_default();
                    latencies.record(free_at.since(due));
                    tally.service.record(free_at.since(sent_at));
                    tally.send_lag.record(lag);
                    tally.read_bytes += read_bytes;
                    tally.written_bytes += written_bytes;
                }
                Err(error) if self.stream.allow_errors && !matches!(error, Error::Corrupt(_)) => {
                    tally.errors += 1;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn next_job(&self, now: Monotonic) -> Result<Option<(Monotonic, Job, Reading)>> {
        let state = &mut *self.state.borrow_mut();
        while let Some(due) = state.schedule.next(now) {
            let number = state.number;
            state.number += self.share.threads as u64;
            let job = (state.source)(number)?;
            if let Limit::Time(duration) = state.schedule.limit
                && now.since(state.schedule.began) > duration + DRAIN_MAX
            {
                let round = state.round_of(due);
                let tally = &mut state.tallies[round];
                tally.by_operation.entry(operation(&job)).or_default().record(now.since(due));
                tally.unsent += 1;
                continue;
            }
            let reading = match self.stream.discard {
                _ if number.is_multiple_of(self.stream.verify_every) => Reading::Compare,
                true => Reading::Discard,
                false => Reading::Copy,
            };
            return Ok(Some((due, job, reading)));
        }
        Ok(None)
    }

    /// Gives the body bytes read and written.
    async fn perform(
        &self,
        slot: &mut Option<Connection>,
        job: &Job,
        reading: Reading,
    ) -> Result<(u64, u64)> {
        let connection = match slot.take().filter(Connection::is_reusable) {
            Some(connection) => connection,
            None => Box::pin(Connection::open(&self.reactor, &self.stream.destination)).await?,
        };
        let connection = slot.insert(connection);
        match job {
            Job::Request(_, target) => {
                let response = connection.exchange(target, reading).await?;
                Ok((response.body_bytes, target.upload.len() as u64))
            }
            Job::Multipart(upload) => {
                Ok((0, Box::pin(upload.run(connection, self.reactor.clock())).await?))
            }
        }
    }
}

fn operation(job: &Job) -> Operation {
    match job {
        Job::Request(operation, _) => *operation,
        Job::Multipart(_) => Operation::Multipart,
    }
}

fn timed_out() -> Error {
    Error::Answer(format!("no response within {REQUEST_MAX:?}"))
}

#[cfg(test)]
mod tests;
