//! The tasks of the first shard that keep a node in step: `layout` reads and changes the layout object, `members` finds
//! the stores of the live members, and `takeover` moves logs to this node. For one log, `handover` ends the old term,
//! `survey` finds its copies and `recover` starts the new one. `release` lets go of stores, and `loss` writes them off.
//! The greetings of each `contact` also show broken `links` and this node's `isolation`, and can `confirm` the layout.
//! `fitness` judges whether this node can work, and `close_partitions` ends the logs that no member is left to take.
//! `close_named` does that for named logs, and `admission` keeps copies of a store out. `tolerance` gives named logs the
//! tolerance of the cluster. `uploads` finds out why uploads fail, and `deposit` saves the logs that cannot move in time.

mod admission;
mod close_named;
mod close_partitions;
mod confirm;
mod contact;
mod deposit;
mod fitness;
mod handover;
mod isolation;
mod layout;
mod links;
mod loss;
mod members;
mod recover;
mod release;
mod survey;
mod takeover;
mod tolerance;
mod uploads;

pub(crate) use admission::{Admission, Identity};
pub(crate) use close_named::Closer;
pub(crate) use deposit::{Deposits, FinalCopy};
pub use layout::LayoutError;
pub(crate) use layout::LayoutKeeper;
pub(crate) use links::BrokenLink;
pub(crate) use links::{LinkHealth, Links};
pub use loss::Remains;
pub(crate) use loss::RollCalls;
pub(crate) use takeover::Takeovers;
pub(crate) use uploads::{Destination, FailedUploads, Upload};

use std::rc::Rc;

use crate::Local;

pub(crate) fn start(local: &Rc<Local>) {
    local.shard.spawn(layout::watch(Rc::clone(local)));
    local.shard.spawn(admission::watch(Rc::clone(local)));
    local.shard.spawn(members::watch(Rc::clone(local)));
    local.shard.spawn(takeover::watch(Rc::clone(local)));
    local.shard.spawn(uploads::watch(Rc::clone(local)));
}
