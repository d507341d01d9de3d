//! The tasks of the first shard that keep a node in step: `layout` reads and changes the layout object, `members` finds
//! the stores of the live members, and `takeover` moves logs to this node. `recover` is a takeover's work on one log.

mod layout;
mod members;
mod recover;
mod takeover;

pub use layout::LayoutError;
pub(crate) use layout::LayoutKeeper;
pub(crate) use takeover::Takeovers;

use std::rc::Rc;

use crate::Local;

pub(crate) fn start(local: &Rc<Local>) {
    local.shard.spawn(layout::watch(Rc::clone(local)));
    local.shard.spawn(members::watch(Rc::clone(local)));
    local.shard.spawn(takeover::watch(Rc::clone(local)));
}
