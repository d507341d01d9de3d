//! Starts a shard's tasks. Futures and generic code are compiled in the crate that uses them, so
//! starting them here keeps the data path out of the builds of the crates above.

use std::rc::Rc;

use nilas_shards::Listener;

use crate::home::{open, persist};
use crate::owner::{disk, fill};
use crate::port::pressure::Pressure;
use crate::s3::connection;
use crate::shard::Shard;
use crate::{dispatch, peer, report};

/// Starts the tasks that run for the lifetime of a shard.
pub fn start(shard: &Rc<Shard>, listener: Listener, pressure: Option<Pressure>) {
    let dispatching = Rc::downgrade(shard);
    shard.exchange.serve(move |delivered| {
        if let Some(shard) = dispatching.upgrade() {
            dispatch::serve(&shard, delivered);
        }
    });
    let serving = Rc::downgrade(shard);
    shard.reactor.add_hook(move || {
        serving.upgrade().is_some_and(|shard| fill::wait_queue::serve_lines(&shard))
    });
    if shard.owner.disk.is_some() {
        shard.spawn(persist::recover(Rc::clone(shard)));
    }
    accept(shard, listener);
    shard.spawn(disk::recover(Rc::clone(shard)));
    shard.spawn_caller(open::table::check_roots(Rc::clone(shard)));
    shard.spawn(report::repeat(Rc::downgrade(shard)));
    if let Some(pressure) = pressure {
        shard.spawn(pressure.watch(Rc::downgrade(shard)));
    }
}

/// Serves the S3 connections of `listener`.
pub fn accept(shard: &Rc<Shard>, listener: Listener) {
    shard.spawn(connection::accept(Rc::clone(shard), listener));
}

/// Serves the peer connections of `listener` on a shard of a cluster member. The first shard also keeps the node in
/// the cluster from then on.
pub fn accept_peers(shard: &Rc<Shard>, listener: Listener) {
    shard.spawn(peer::accept(Rc::clone(shard), listener));
    if shard.id.0 == 0 {
        shard.spawn_caller(peer::upkeep(Rc::clone(shard)));
    }
}
