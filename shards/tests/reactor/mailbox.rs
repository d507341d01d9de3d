//! Tests calls between shards: the replies, the order of calls that wait for a slot, cancellation, and the rules
//! that keep lanes from deadlocking.

use crate::stage::Stage;
use nilas_base::ShardId;
use nilas_shards::{CALLS_IN_FLIGHT_MAX, Delivered, Exchange, Lane, Reactor};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

#[derive(Debug)]
struct Sum {
    terms: [u64; 2],
    sum: Option<u64>,
}

fn request(one: u64, other: u64) -> Box<Sum> {
    Box::new(Sum { terms: [one, other], sum: None })
}

fn add(mut delivered: Delivered<Sum>) {
    delivered.sum = Some(delivered.terms.iter().sum());
    delivered.reply();
}

fn exchanges<const N: usize>(stage: &Stage) -> [(Reactor, Exchange<Sum>); N] {
    let mut seats = Exchange::mesh(N).into_iter();
    std::array::from_fn(|_| {
        let reactor = stage.reactor();
        let exchange = seats.next().expect("one a shard").sit(&reactor);
        (reactor, exchange)
    })
}

pub(crate) fn a_shard_can_call_itself(stage: &Stage) {
    let [(_reactor, exchange)] = exchanges(stage);
    exchange.serve(add);
    stage.block_on(async {
        for number in 0..1000 {
            let response = exchange.call(Lane::Client, exchange.me(), request(number, 1)).await;
            assert_eq!(response.sum, Some(number + 1));
        }
    });
}

pub(crate) fn shards_call_each_other(stage: &Stage) {
    let shards: [_; 3] = exchanges(stage);
    shards.iter().for_each(|(_, exchange)| exchange.serve(add));
    let responses = Rc::new(Cell::new(0));
    let each = 4 * CALLS_IN_FLIGHT_MAX as u64;
    for (reactor, exchange) in &shards {
        for number in 0..each {
            let (exchange, responses) = (exchange.clone(), Rc::clone(&responses));
            let to = ShardId((number % 3) as u16);
            reactor.spawn(async move {
                let response = exchange.call(Lane::Client, to, request(number, 5)).await;
                assert_eq!(response.sum, Some(number + 5));
                responses.set(responses.get() + 1);
            });
        }
    }
    stage.until(&shards[0].0, || responses.get() == 3 * each);
}

pub(crate) fn a_full_mailbox_waits_in_order(stage: &Stage) {
    let [(caller, calling), (_callee, serving)] = exchanges(stage);
    let held = Rc::new(RefCell::new(Vec::new()));
    let peak = Rc::new(Cell::new(0));
    serving.serve({
        let (held, peak) = (Rc::clone(&held), Rc::clone(&peak));
        move |delivered| {
            held.borrow_mut().push(delivered);
            peak.set(peak.get().max(held.borrow().len()));
        }
    });
    let calls = 3 * CALLS_IN_FLIGHT_MAX as u64;
    let order = Rc::new(RefCell::new(Vec::new()));
    for number in 0..calls {
        let (calling, order) = (calling.clone(), Rc::clone(&order));
        caller.spawn(async move {
            calling.call(Lane::Client, ShardId(1), request(number, 0)).await;
            order.borrow_mut().push(number);
        });
    }
    while order.borrow().len() < calls as usize {
        stage.until(&caller, || held.borrow().len() == CALLS_IN_FLIGHT_MAX);
        let responses = order.borrow().len();
        held.borrow_mut().drain(..).for_each(add);
        stage.until(&caller, || order.borrow().len() == responses + CALLS_IN_FLIGHT_MAX);
    }
    assert_eq!(peak.get(), CALLS_IN_FLIGHT_MAX);
    assert_eq!(*order.borrow(), (0..calls).collect::<Vec<_>>());
}

pub(crate) fn a_dropped_call_releases_its_slot(stage: &Stage) {
    let [(caller, calling), (_callee, serving)] = exchanges(stage);
    let held = Rc::new(RefCell::new(Vec::new()));
    serving.serve({
        let held = Rc::clone(&held);
        move |delivered| held.borrow_mut().push(delivered)
    });
    stage.block_on(async {
        let short = Duration::from_millis(2);
        // Make twice as many calls as there are slots, so that half of them are dropped while they wait for one.
        let calls: Vec<_> = (0..2 * CALLS_IN_FLIGHT_MAX)
            .map(|_| Box::pin(calling.call(Lane::Client, ShardId(1), request(1, 1))))
            .collect();
        for mut call in calls {
            let _ = caller.timeout(Duration::ZERO, call.as_mut()).await;
        }
        caller.sleep(short).await;
        held.borrow_mut().drain(..).for_each(add);
        caller.sleep(short).await;
    });
    serving.serve(add);
    stage.block_on(async {
        for number in 0..3 * CALLS_IN_FLIGHT_MAX as u64 {
            let response = calling.call(Lane::Client, ShardId(1), request(number, 2)).await;
            assert_eq!(response.sum, Some(number + 2));
        }
    });
}

pub(crate) fn a_full_lane_delays_no_other_and_is_reported(stage: &Stage) {
    let [(caller, calling), (_callee, serving)] = exchanges(stage);
    let held = Rc::new(RefCell::new(Vec::new()));
    serving.serve({
        let held = Rc::clone(&held);
        move |call| if call.terms[0] == 0 { held.borrow_mut().push(call) } else { add(call) }
    });
    let calls_max = Lane::Background.calls_max();
    for _ in 0..2 * calls_max + 1 {
        let calling = calling.clone();
        caller.spawn(async move {
            calling.call(Lane::Background, ShardId(1), request(0, 0)).await;
        });
    }
    stage.until(&caller, || held.borrow().len() == calls_max);
    assert_eq!(calling.check_blocked(), 1);
    for lane in [Lane::Client, Lane::Journal, Lane::Immediate] {
        assert_eq!(stage.block_on(calling.call(lane, ShardId(1), request(1, 2))).sum, Some(3));
    }
    assert_eq!(calling.check_blocked(), 2, "replies on other lanes do not count");
    held.borrow_mut().drain(..).for_each(add);
    stage.until(&caller, || held.borrow().len() == calls_max);
    assert_eq!(calling.check_blocked(), 1, "a reply restarts the count");
    held.borrow_mut().drain(..).for_each(add);
    stage.until(&caller, || held.borrow().len() == 1);
    assert_eq!(calling.check_blocked(), 0, "no call waits for a slot");
    held.borrow_mut().drain(..).for_each(add);
}

#[test]
#[should_panic(expected = "may only make immediate calls")]
fn a_handler_task_cannot_make_a_call_that_waits() {
    let stage = Stage::simulated();
    let [(_reactor, exchange)] = exchanges(&stage);
    exchange.serve(add);
    stage.block_on(exchange.handler_task(exchange.call(
        Lane::Client,
        exchange.me(),
        request(1, 2),
    )));
}

#[test]
#[should_panic(expected = "must not defer its reply")]
fn the_handler_of_an_immediate_call_cannot_defer_its_reply() {
    let stage = Stage::simulated();
    let [(_reactor, exchange)] = exchanges(&stage);
    let held = RefCell::new(Vec::new());
    exchange.serve(move |call| held.borrow_mut().push(call));
    stage.block_on(exchange.call(Lane::Immediate, exchange.me(), request(1, 2)));
}
