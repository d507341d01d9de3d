//! One round: a stream of requests to one server, and every figure that can be had of it from the
//! generator, from `/proc`, from the node's metrics and from `perf stat`.

use std::net::SocketAddr;
use std::time::Duration;

use crate::counter::{Counting, Events};
use crate::error::{Error, Result};
use crate::load::{Pace, Phases, Stream, Tally, Timeline, run_load, run_rounds};
use crate::processor::ProcessorTime;
use crate::run::{Figures, Metric};
use crate::server::{MetricsPage, ORIGIN_REQUESTS};

/// What can be observed of a server besides its responses.
#[derive(Clone, Default)]
pub(crate) struct Observer {
    /// Its process, if it runs on this machine.
    pub process: Option<u32>,
    /// Its admin port, if it is a node.
    pub admin: Option<SocketAddr>,
    /// The admin port's bearer token.
    pub admin_token: Option<String>,
}

impl Observer {
    /// Measures the first of `streams`; the others run in the background.
    pub(crate) fn round(&self, streams: &[Stream], phases: &Phases) -> Result<(Figures, Tally)> {
        Ok(self.rounds(streams, phases, 1)?.remove(0))
    }

    /// Consecutive rounds after one warm-up. A scrape would disturb the load, so the node's metrics
    /// are read only before and after it, and their growth is stated with the last round.
    pub(crate) fn rounds(
        &self,
        streams: &[Stream],
        phases: &Phases,
        count: usize,
    ) -> Result<Vec<(Figures, Tally)>> {
        // CPU time is read on both sides of the scrape, whose own cost is thus left out.
        let time = || self.process.map(ProcessorTime::of_server).transpose();
        let token = self.admin_token.as_deref();
        let page = || self.admin.map(|admin| MetricsPage::fetch(admin, token)).transpose();
        let Timeline { tallies, samples, background, client_ns } =
            run_rounds(streams, phases, count, &mut |is_at_rest| {
                let first = time()?;
                Ok(if is_at_rest {
                    (first, page()?, time()?)
                } else {
                    (first.clone(), None, first)
                })
            })?;
        let read_bytes: u64 = tallies.iter().chain(&background).map(|it| it.read_bytes).sum();
        let requests = tallies.iter().map(Tally::completed).sum::<u64>() as f64;
        let seconds: f64 = tallies.iter().map(|tally| tally.elapsed.as_secs_f64()).sum();
        let (warm_ups, mut rounds) = (tallies.len() - count, Vec::new());
        for (tally, around) in tallies.into_iter().zip(samples.windows(2)).skip(warm_ups) {
            let mut figures = client_figures(&tally)?;
            if streams[0].pace == Pace::Saturate {
                figures.insert(Metric::LoadBusy, client_ns as f64 / 1e9 / seconds);
            } else {
                figures.insert(Metric::ServiceP99Us, tally.service.quantile_us(0.99));
                figures.insert(Metric::SendLagP99Us, tally.send_lag.quantile_us(0.99));
                figures.insert(Metric::Unsent, tally.unsent as f64);
            }
            if !background.is_empty() {
                let count: u64 = background.iter().map(|it| it.completed() + it.errors).sum();
                figures.insert(Metric::BackgroundPerSecond, count as f64 / seconds);
            }
            if let (Some(before), Some(after)) = (&around[0].2, around[1].0.clone()) {
                let all_ns = after.since_ns(before) as f64;
                figures.insert(Metric::CpuUs, all_ns / 1e3 / tally.completed() as f64);
                let control_ns = after.without_threads("nilas-shard").since_ns(before) as f64;
                if control_ns < all_ns {
                    figures.insert(Metric::ControlCpuShare, control_ns / all_ns);
                }
            }
            rounds.push((figures, tally));
        }
        if let [(_, Some(before), _), .., (_, Some(after), _)] = &samples[..] {
            for (metric, family, per) in [
                (Metric::OriginRequests, ORIGIN_REQUESTS, 1.0),
                (Metric::ReadAmplification, "nilas_origin_received_bytes_total", read_bytes as f64),
                (
                    Metric::OriginShare,
                    r#"nilas_sent_bytes_total{tier="origin"}"#,
                    read_bytes as f64,
                ),
                (Metric::DiskShare, r#"nilas_sent_bytes_total{tier="disk"}"#, read_bytes as f64),
                (Metric::Evictions, "nilas_evictions_total", 1.0),
                (Metric::ShardCalls, "nilas_exchange_calls_total", requests),
            ] {
                // A family may have no sample before its first event.
                let growth = after.sum(family).map(|sum| sum - before.sum(family).unwrap_or(0.0));
                rounds[count - 1].0.extend(growth.map(|growth| (metric, growth / per)));
            }
        }
        rounds.iter_mut().for_each(|(figures, _)| figures.retain(|_, value| value.is_finite()));
        Ok(rounds)
    }

    /// Counts `events` a request. Counting slows the server, so nothing else is taken of this round.
    pub(crate) fn count(
        &self,
        stream: &mut Stream,
        phases: &Phases,
        events: Events,
    ) -> Result<Figures> {
        let no_process = || Error::Failed("--counters needs --server-pid".to_owned());
        let process = self.process.ok_or_else(no_process)?;
        // At a fixed rate the load would not wait after a warm-up for `perf` to start.
        let warm_up = if stream.pace == Pace::Saturate { phases.warm_up } else { Duration::ZERO };
        let phases = &Phases { warm_up, ..phases.clone() };
        let mut counting = None;
        let measured =
            run_load(std::slice::from_ref(stream), phases, &mut || match counting.take() {
                Some(counting) => Counting::finish(counting),
                None => {
                    counting = Some(Counting::start(process, events)?);
                    Ok(Figures::new())
                }
            })?;
        stream.first = measured.tallies[0].next;
        let requests = client_figures(&measured.tallies[0])?[&Metric::Requests];
        Ok(measured.after.into_iter().map(|(metric, count)| (metric, count / requests)).collect())
    }
}

/// The figures that need only the client's view.
pub(crate) fn client_figures(tally: &Tally) -> Result<Figures> {
    if tally.completed() + tally.unsent == 0 {
        return Err(Error::Failed(format!(
            "no request of a round succeeded and {} failed: raise --duration-ms, or run without \
             --allow-errors to see a failure",
            tally.errors
        )));
    }
    let (latency, seconds) = (tally.latency(), tally.elapsed.as_secs_f64());
    let megabytes = (tally.read_bytes + tally.written_bytes) as f64 / 1e6;
    Ok(Figures::from([
        (Metric::Requests, tally.completed() as f64),
        (Metric::Errors, tally.errors as f64),
        (Metric::RequestsPerSecond, tally.completed() as f64 / seconds),
        (Metric::MegabytesPerSecond, megabytes / seconds),
        (Metric::P50Us, latency.quantile_us(0.5)),
        (Metric::P99Us, latency.quantile_us(0.99)),
        (Metric::P999Us, latency.quantile_us(0.999)),
    ]))
}
