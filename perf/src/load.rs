//! The load generator: threads with a reactor each. A saturating load drains after its warm-up, so
//! counters belong to exactly the measured requests. At a fixed rate the warm-up and all rounds
//! follow one schedule without a pause. `client` times requests; `connection` speaks HTTP.

mod client;
mod connection;
mod multipart;
mod response;
mod schedule;
mod tally;

use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::rc::Rc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use nilas_base::Clock;
use nilas_shards::{Reactor, RingBody, RingChoice, RingOptions, Wait, open_ring, probe};

use crate::error::{Doing, Error, Result};
use crate::latency::Latencies;
use crate::processor::{ProcessorTime, pin_to};
use crate::request::Target;
use crate::tls::TlsPeer;

pub(crate) use multipart::Upload;
pub(crate) use schedule::Pace;
pub(crate) use tally::{Operation, Tally};

use client::Client;
use schedule::{Limit, Share};

/// One body in this many is compared. A prime, so that a cycle of objects is sampled whole.
pub(crate) const VERIFY_EVERY: u64 = 61;

/// Where the load connects. An address alone is plain HTTP.
#[derive(Clone, Debug)]
pub struct Destination {
    /// The server's address.
    pub address: SocketAddr,
    /// How it is verified, if it speaks TLS.
    pub tls: Option<TlsPeer>,
}

impl From<SocketAddr> for Destination {
    fn from(address: SocketAddr) -> Destination {
        Destination { address, tls: None }
    }
}

/// What is timed as one operation.
#[derive(Clone)]
pub enum Job {
    /// One request.
    Request(Operation, Rc<Target>),
    /// Create, upload every part, complete.
    Multipart(Rc<Upload>),
}

/// Gives the job that has a sequence number. Each thread has its own.
pub type Source = Box<dyn FnMut(u64) -> Result<Job>>;

/// A sequence of requests over a pool of connections.
#[derive(Clone)]
pub struct Stream {
    /// The server.
    pub destination: Destination,
    /// Makes a thread's source.
    pub source: Arc<dyn Fn() -> Source + Send + Sync>,
    /// Sequence number of the first job.
    pub first: u64,
    /// Connections over all threads, each with at most one request in flight.
    pub connections: usize,
    /// When requests are due.
    pub pace: Pace,
    /// One body in this many is compared with what is expected.
    pub verify_every: u64,
    /// Discard the other bodies in the kernel.
    pub discard: bool,
    /// Count failed requests and reconnect. Wrong bytes still end the run.
    pub allow_errors: bool,
}

impl Stream {
    /// A saturating stream over one connection.
    pub fn new(to: Destination, source: impl Fn() -> Source + Send + Sync + 'static) -> Stream {
        Stream {
            destination: to,
            source: Arc::new(source),
            first: 0,
            connections: 1,
            pace: Pace::Saturate,
            verify_every: VERIFY_EVERY,
            discard: false,
            allow_errors: false,
        }
    }

    /// The same, of `targets` in a cycle.
    pub(crate) fn of_targets(to: impl Into<Destination>, targets: &[Target]) -> Stream {
        let targets = targets.to_vec();
        Stream::new(to.into(), move || {
            let job = |target: &Target| Job::Request(Operation::Get, Rc::new(target.clone()));
            let jobs: Vec<Job> = targets.iter().map(job).collect();
            Box::new(move |number| Ok(jobs[number as usize % jobs.len()].clone()))
        })
    }

    /// Runs `count` jobs on the calling thread and compares every byte.
    pub(crate) fn run_each(self, count: u64) -> Result<()> {
        self.run_count(count).map(drop)
    }

    /// The same, and returns what it measured.
    pub(crate) fn run_count(self, count: u64) -> Result<Tally> {
        with_reactor(|reactor| {
            reactor.block_on(async {
                let stream = Stream { verify_every: 1, ..self };
                let client = Client::connect(reactor, stream, Share::WHOLE).await?;
                client.start(Limit::Requests(count));
                Ok(client.finish().await?.remove(0))
            })
        })
    }
}

/// How long and where a load runs.
#[derive(Clone, Debug)]
pub(crate) struct Phases {
    /// The phase that is not recorded.
    pub warm_up: Duration,
    /// The phase that is.
    pub measured: Duration,
    /// One thread on each; if empty, one thread on the caller's cores.
    pub cores: Vec<usize>,
    /// Never sleep at a fixed rate, so that the generator's wake-ups are not counted as latency.
    pub busy_poll: bool,
}

/// The measured phase of a load.
#[derive(Debug)]
pub(crate) struct Measured<T> {
    /// One for each stream.
    pub tallies: Vec<Tally>,
    /// CPU time of the busiest load thread, ns.
    pub client_ns: u64,
    /// What was sampled before the phase.
    pub before: T,
    /// What was sampled after it, with all connections still open.
    pub after: T,
}

/// Consecutive rounds of a load.
#[derive(Debug)]
pub(crate) struct Timeline<T> {
    /// The rounds, preceded by the warm-up if it was on their schedule.
    pub(crate) tallies: Vec<Tally>,
    /// One before each of `tallies`, and one after the last.
    pub(crate) samples: Vec<T>,
    /// One for each background stream, over the whole time.
    pub(crate) background: Vec<Tally>,
    /// CPU time of the busiest load thread over the whole time, ns.
    pub(crate) client_ns: u64,
}

/// When each round of a phase ends, and whom to tell when the next one begins.
type Order = (Vec<Duration>, Option<Sender<()>>);
/// A thread's tallies of one phase (rounds, then background streams) and its CPU time.
type Report = Result<(Vec<Tally>, u64)>;

/// Runs the first of `streams` on all threads. The others are background traffic on the first
/// thread: they go on through both phases, and nothing waits for their last responses.
pub(crate) fn run_load<T>(
    streams: &[Stream],
    phases: &Phases,
    sample: &mut dyn FnMut() -> Result<T>,
) -> Result<Measured<T>> {
    let Timeline { mut tallies, mut samples, background, client_ns } =
        run_rounds(streams, phases, 1, &mut |_| sample())?;
    let (after, before) = samples.pop().zip(samples.pop()).expect("a round has two samples");
    let tallies = tallies.pop().into_iter().chain(background).collect();
    Ok(Measured { tallies, client_ns, before, after })
}

/// The same for several rounds after one warm-up. `sample` is told whether the load is at rest,
/// which it is for the first and the last sample. The load does not wait for the others.
pub(crate) fn run_rounds<T>(
    streams: &[Stream],
    phases: &Phases,
    rounds: usize,
    sample: &mut dyn FnMut(bool) -> Result<T>,
) -> Result<Timeline<T>> {
    let drained = if streams[0].pace == Pace::Saturate { phases.warm_up } else { Duration::ZERO };
    let scheduled = phases.warm_up - drained;
    let ends = u32::from(scheduled.is_zero())..=rounds as u32;
    let ends: Vec<_> = ends.map(|round| scheduled + phases.measured * round).collect();
    let threads = phases.cores.len().min(streams[0].connections).max(1);
    std::thread::scope(|scope| {
        let spawn = |thread| {
            let ((order, orders), (report, reports)) = (channel(), channel());
            let share = Share { thread, threads };
            scope.spawn(move || {
                if let Err(error) = run_thread(streams, phases, share, &orders, &report) {
                    let _ = report.send(Err(error));
                }
            });
            (order, reports)
        };
        let links: Vec<(Sender<Order>, Receiver<Report>)> = (0..threads).map(spawn).collect();
        let start = |ends: &[Duration], mut boundaries: Option<Sender<()>>| {
            for (order, _) in &links {
                // A thread that has ended has left its error in its reports.
                let _ = order.send((ends.to_vec(), boundaries.take()));
            }
        };
        let finish = || -> Report {
            let reports = links.iter().map(|(_, reports)| {
                reports.recv().map_err(|_| Error::Failed("a load thread panicked".to_owned()))?
            });
            let reports = reports.collect::<Result<Vec<_>>>()?;
            let merged = reports.into_iter().reduce(|(mut all, all_ns), (one, one_ns)| {
                all.iter_mut().zip(&one).for_each(|(all, one)| all.add(one));
                (all, all_ns.max(one_ns))
            });
            Ok(merged.expect("there is a thread"))
        };
        start(&[drained], None);
        finish()?;
        let (mut samples, (boundary, boundaries)) = (vec![sample(true)?], channel());
        start(&ends, Some(boundary));
        for _ in 1..ends.len() {
            // Returns at once if the phase is over.
            let _ = boundaries.recv();
            samples.push(sample(false)?);
        }
        let (mut tallies, client_ns) = finish()?;
        samples.push(sample(true)?);
        Ok(Timeline { background: tallies.split_off(ends.len()), tallies, samples, client_ns })
    })
}

fn run_thread(
    streams: &[Stream],
    phases: &Phases,
    share: Share,
    orders: &Receiver<Order>,
    reports: &Sender<Report>,
) -> Result<()> {
    if let Some(core) = phases.cores.get(share.thread) {
        pin_to(&[*core])?;
    }
    // The default of 50 µs would be added to every latency at a fixed rate.
    rustix::thread::set_current_timer_slack(NonZeroU64::new(1)).doing("setting the timer slack")?;
    let polls = phases.busy_poll && streams[0].pace != Pace::Saturate;
    with_reactor(|reactor| {
        let connect = |stream: &Stream, share| {
            reactor.block_on(Client::connect(reactor, stream.clone(), share))
        };
        let client = connect(&streams[0], share)?;
        let background = streams[1..].iter().filter(|_| share.thread == 0);
        let background =
            background.map(|it| connect(it, Share::WHOLE)).collect::<Result<Vec<_>>>()?;
        background.iter().for_each(|client| client.start(Limit::Requests(u64::MAX)));
        for (ends, boundaries) in orders {
            client.start_rounds(ends, boundaries)?;
            let before_ns = ProcessorTime::of_this_thread()?;
            while polls && client.is_running() {
                if reactor.turn(Wait::No).is_idle() {
                    std::hint::spin_loop();
                }
            }
            let mut tallies = reactor.block_on(client.finish())?;
            for client in &background {
                tallies.extend(client.take_tallies()?);
            }
            let _ = reports.send(Ok((tallies, ProcessorTime::of_this_thread()? - before_ns)));
        }
        Ok(())
    })
}

/// What the generator runs on: io_uring, or epoll where that is denied. Records name it.
pub fn ring_body() -> RingBody {
    static BODY: LazyLock<RingBody> =
        LazyLock::new(|| probe(RingChoice::Auto, 1).map_or(RingBody::Epoll, |report| report.ring));
    *BODY
}

fn with_reactor<T>(work: impl FnOnce(&Reactor) -> Result<T>) -> Result<T> {
    // Responses are received into each connection's own buffer.
    let options = RingOptions { head_buffers: 4, ..RingOptions::default() };
    let ring = open_ring(ring_body(), options).doing("opening the load's ring")?;
    let reactor = Reactor::new(ring, Clock::system());
    let outcome = work(&reactor);
    reactor.close();
    outcome
}

/// How a burst is driven.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BurstPlan {
    /// Connections, each with one request in flight.
    pub connections: usize,
    /// Time before the measured window.
    pub warm_up: Duration,
    /// The measured window.
    pub measured: Duration,
    /// Throw bodies outside the sample away in the kernel, in place of copying them.
    pub discard: bool,
}

/// What a burst saw in its measured window.
#[derive(Clone, Debug)]
pub(crate) struct Burst {
    /// Answers received.
    pub requests: u64,
    /// The window's true length.
    pub elapsed: Duration,
    /// Their latencies.
    pub latencies: Latencies,
    /// The same from each request's send, not from when it was due.
    pub service: Latencies,
    /// Processor time of the server, ns.
    pub server_ns: u64,
    /// Processor time of the load itself, ns.
    pub client_ns: u64,
    /// The sequence number after its last request, the warm-up counted.
    pub next: u64,
}

impl Burst {
    /// Processor time of the server for one request, µs.
    pub(crate) fn server_us_per_request(&self) -> f64 {
        self.server_ns as f64 / 1000.0 / self.requests.max(1) as f64
    }

    /// Answers a second.
    pub(crate) fn requests_per_second(&self) -> f64 {
        self.requests as f64 / self.elapsed.as_secs_f64()
    }

    /// The share of the window in which the load's thread ran. Near 1 it was the bottleneck.
    pub(crate) fn client_busy(&self) -> f64 {
        self.client_ns as f64 / self.elapsed.as_nanos().max(1) as f64
    }
}

/// Fetches every target once on one connection and compares every byte.
pub fn fetch_each(to: impl Into<Destination>, targets: &[Target]) -> Result<()> {
    Stream::of_targets(to, targets).run_each(targets.len() as u64)
}

/// Requests `targets` in a cycle; `server_time` returns the CPU time that the server has used.
pub(crate) fn run_burst(
    to: impl Into<Destination>,
    targets: &[Target],
    plan: &BurstPlan,
    pace: Pace,
    server_time: &dyn Fn() -> Result<ProcessorTime>,
) -> Result<Burst> {
    let &BurstPlan { connections, warm_up, measured, discard } = plan;
    let stream = Stream { connections, discard, pace, ..Stream::of_targets(to, targets) };
    // The reference of a paced burst is fio, which has no busy core beside it. Under a CPU quota such a core has the
    // whole machine throttled.
    let phases = Phases { warm_up, measured, cores: Vec::new(), busy_poll: false };
    let Measured { tallies, client_ns, before, after } =
        run_load(&[stream], &phases, &mut || server_time())?;
    let (tally, server_ns) = (&tallies[0], after.since_ns(&before));
    let (requests, latencies) = (tally.completed(), tally.latency());
    Ok(Burst {
        requests,
        elapsed: tally.elapsed,
        latencies,
        service: tally.service.clone(),
        server_ns,
        client_ns,
        next: tally.next,
    })
}

#[cfg(test)]
mod tests;
