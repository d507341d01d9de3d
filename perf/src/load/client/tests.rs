//! The generator against a scripted server in virtual time, where every latency is known exactly.

use std::cell::Cell;

use nilas_shards::{NetworkCondition, SimulatedWorld};

use super::*;
use crate::latency::Latencies;
use crate::load::Pace;
use crate::request::Target;

const ROUND_TRIP_US: f64 = 40.0;
const MS: Duration = Duration::from_millis(1);

/// A response's delay, from the request's number and the time since the first request.
type Script = fn(u64, Duration) -> Duration;

fn serve(reactor: &Reactor, script: Script) -> std::net::SocketAddr {
    let mut listener = reactor.listen(([127, 0, 0, 1], 0).into()).unwrap();
    let address = listener.local_address().unwrap();
    let seen = Rc::new(Cell::new(None));
    reactor.spawn(async move {
        while let Ok(socket) = listener.accept().await {
            let seen = Rc::clone(&seen);
            socket.reactor().clone().spawn(async move {
                let reactor = socket.reactor();
                while socket.receive_head().await.is_ok_and(|request| !request.is_empty()) {
                    let now = reactor.clock().now();
                    let (number, first_at) = seen.get().unwrap_or((0, now));
                    seen.set(Some((number + 1, first_at)));
                    reactor.sleep(script(number, now.since(first_at))).await;
                    let mut parts = reactor.parts();
                    parts.push_static(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n");
                    let _ = socket.send(parts).await;
                }
            });
        }
    });
    address
}

/// Ten seconds of load.
fn run(pace: Pace, pool: (usize, usize), script: Script) -> Tally {
    run_rounds(pace, pool, script, &[10_000 * MS]).remove(0)
}

fn run_rounds(
    pace: Pace,
    (connections, threads): (usize, usize),
    script: Script,
    ends: &[Duration],
) -> Vec<Tally> {
    let world = SimulatedWorld::new(1);
    world.set_network(NetworkCondition {
        delay_us_max: 21,
        slow_delay_us_max: 21,
        pieces_max: 1,
        ..NetworkCondition::default()
    });
    let stream = Stream::of_targets(serve(&world.reactor(), script), &[Target::page("/")]);
    let stream = Stream { pace, connections, allow_errors: true, ..stream };
    let connect = |thread| {
        let share = Share { thread, threads };
        world.block_on(Client::connect(&world.reactor(), stream.clone(), share)).unwrap()
    };
    let clients: Vec<_> = (0..threads).map(connect).collect();
    clients.iter().for_each(|client| client.start_rounds(ends.to_vec(), None).unwrap());
    let mut tallies = vec![Tally::default(); ends.len()];
    for client in clients {
        let rounds = world.block_on(client.finish()).unwrap();
        tallies.iter_mut().zip(&rounds).for_each(|(tally, round)| tally.add(round));
    }
    tallies
}

/// To the histogram's precision of three digits.
#[track_caller]
fn check(latencies: &Latencies, share: f64, delay_ms: f64) {
    let (seen, wanted) = (latencies.quantile_us(share), delay_ms * 1e3 + ROUND_TRIP_US);
    assert!((seen / wanted - 1.0).abs() <= 0.001, "at {share}: {seen} µs, not {wanted}");
}

#[test]
fn percentiles_are_the_scripted_delays_with_any_number_of_threads() {
    for threads in [1, 3] {
        let tally = run(Pace::Constant(2000.0), (32, threads), |number, _| match number {
            7 => 900 * MS,
            _ if number % 2000 == 1 => 300 * MS,
            _ if number % 200 == 2 => 50 * MS,
            _ if number % 20 == 3 => 10 * MS,
            _ => MS,
        });
        assert_eq!((tally.completed(), tally.unsent, tally.errors), (20_000, 0, 0));
        for (share, ms) in [(0.5, 1), (0.9, 1), (0.99, 10), (0.999, 50), (0.9999, 300), (1.0, 900)]
        {
            check(&tally.latency(), share, ms.into());
        }
    }
}

#[test]
fn a_stall_is_charged_to_every_request_that_was_due_in_it() {
    let stall: Script =
        |_, at| if at < 4000 * MS { Duration::ZERO } else { (6000 * MS).saturating_sub(at) };
    let tally = run(Pace::Constant(1000.0), (1, 1), stall);
    assert_eq!(tally.completed(), 10_000);
    // The n-th request of the backlog was due n ms later and is answered n round trips later.
    for (share, behind) in [(1.0, 0.0), (0.999, 10.0), (0.99, 100.0), (0.9, 1000.0)] {
        check(&tally.latency(), share, 2000.0 - behind * 0.96);
    }
    check(&tally.latency(), 0.5, 0.0);
    assert!(tally.send_lag.quantile_us(1.0) < 1.0, "the generator itself was never late");
    // Timed from the send, the stall is one slow request.
    check(&tally.service, 0.999, 0.0);
}

#[test]
fn round_boundaries_neither_hide_nor_add_latency() {
    let stall: Script = |_, at| if at < 990 * MS { MS } else { (3990 * MS).saturating_sub(at) };
    let one_slow: Script = |number, _| if number == 199 { 900 * MS } else { 20 * MS };
    let ends = [1, 2, 3, 4, 10].map(Duration::from_secs);
    for script in [stall, one_slow] {
        let rounds = run_rounds(Pace::Constant(200.0), (16, 2), script, &ends);
        assert!(rounds.iter().map(Tally::completed).eq([200, 200, 200, 200, 1200]));
        let pooled: Latencies = rounds.iter().flat_map(|it| it.by_operation.values()).sum();
        assert!(
            pooled.buckets().eq(run(Pace::Constant(200.0), (16, 2), script).latency().buckets())
        );
    }
}

#[test]
fn an_overloaded_server_ends_the_phase_with_every_request_accounted_for() {
    let tally = run(Pace::Constant(100.0), (1, 1), |_, _| 100 * MS);
    assert_eq!((tally.completed(), tally.unsent, tally.latency().count()), (200, 800, 1000));
    assert!(tally.latency().quantile_us(0.5) > 10e6);
}

#[test]
fn saturation_follows_littles_law() {
    let tally = run(Pace::Saturate, (8, 3), |_, _| Duration::from_micros(19_960));
    assert_eq!((tally.completed(), tally.elapsed), (4000, 10_000 * MS));
    check(&tally.latency(), 1.0, 19.96);
}

#[test]
fn poisson_arrivals_queue_as_theory_says() {
    let tally = run(Pace::Poisson(1000.0), (1, 1), |_, _| Duration::from_micros(460));
    assert!((9700..10_300).contains(&tally.completed()));
    // M/D/1 at a utilisation of one half: the mean response time is 1.5 service times.
    let total_ns: u64 = tally.latency().buckets().map(|(ns, count)| ns * count).sum();
    assert!((710_000..790_000).contains(&(total_ns / tally.completed())));
}

#[test]
fn a_lost_response_is_an_error_and_its_connection_is_replaced() {
    let hang: Script = |number, _| if number == 0 { 2 * REQUEST_MAX } else { MS };
    let world = SimulatedWorld::new(1);
    world.set_network(NetworkCondition { pieces_max: 1, ..NetworkCondition::default() });
    let stream = Stream::of_targets(serve(&world.reactor(), hang), &[Target::page("/")]);
    let stream = Stream { allow_errors: true, ..stream };
    let client = world.block_on(Client::connect(&world.reactor(), stream, Share::WHOLE)).unwrap();
    client.start(Limit::Requests(5));
    let tally = world.block_on(client.finish()).unwrap().remove(0);
    assert_eq!((tally.completed(), tally.errors), (4, 1));
}
