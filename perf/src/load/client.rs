//! One thread's part of a stream: a task for each connection. A free connection takes the next
//! request of the schedule and waits until it is due, so the pool is a first-come-first-served
//! queue, and time spent waiting for a connection counts as latency.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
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
    tally: Tally,
    failure: Option<Error>,
    waiter: Option<Waker>,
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
            tally: Tally::default(),
            failure: None,
            waiter: None,
        });
        Ok(Rc::new(Client { reactor: reactor.clone(), stream, share, state }))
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
    pub(super) async fn finish(&self) -> Result<Tally> {
        poll_fn(|context| {
            self.state.borrow_mut().waiter = Some(context.waker().clone());
            if self.is_running() { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
        self.take_tally()
    }

    /// What was seen since the last call, or the first failure.
    pub(super) fn take_tally(&self) -> Result<Tally> {
        let mut state = self.state.borrow_mut();
        let mut elapsed = self.reactor.clock().now().since(state.schedule.began);
        if let Limit::Time(duration) = state.schedule.limit {
            elapsed = elapsed.max(duration);
        }
        let tally = Tally { elapsed, next: state.number, ..std::mem::take(&mut state.tally) };
        // Allocated now, and not by the first response of the next phase.
        let operations = tally.by_operation.keys();
        state.tally.by_operation = operations.map(|it| (*it, Default::default())).collect();
        state.failure.take().map_or(Ok(tally), Err)
    }

    async fn work(&self, connection: &mut Option<Connection>) -> Result<()> {
        let clock = self.reactor.clock();
        let mut free_at = clock.now();
        while let Some((due, job, reading)) = self.next_job(free_at)? {
            if due > free_at {
                self.reactor.sleep_until(due).await;
            }
            let sent_at = clock.now();
            let lag = sent_at.since(due.max(free_at));
            let performing = self.perform(connection, &job, reading);
            let outcome = self.reactor.timeout(REQUEST_MAX, performing).await;
            free_at = clock.now();
            let tally = &mut self.state.borrow_mut().tally;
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
                state.tally.by_operation.entry(operation(&job)).or_default().record(now.since(due));
                state.tally.unsent += 1;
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
