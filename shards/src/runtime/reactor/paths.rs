//! Sets up a shard's optional I/O paths, which its ring and its data store share.

use std::rc::Rc;
use std::sync::Arc;

use super::Reactor;
use crate::io::file::File;
use crate::io::paths::{IoPath, IoPaths, PathRequest, PathState};
use crate::io::zero_copy::LockedBudget;
use crate::store::Store;
use crate::sys::limit;

/// Registered memory and zero-copy sends may each take a quarter of the memory that the user may lock. The rest is for
/// rings: those of the user's other processes, and those of this node after a restart.
const LOCKED_DIVISOR: u64 = 4;

impl Reactor {
    /// Tries each of the ring's paths that is not [`PathState::Off`] in `paths`, and records the results there. `store`
    /// must be unused: it sets memory aside for reads of `devices`, if the ring can register that. The node
    /// has `shards` shards.
    pub fn enable_paths(
        &self,
        paths: &Arc<IoPaths>,
        devices: Vec<File>,
        store: &mut Store,
        shards: u16,
    ) {
        if devices.is_empty() {
            paths.set_state(IoPath::RegisteredRead, PathState::NoDevice);
            paths.set_state(IoPath::PolledRead, PathState::NoDevice);
        }
        let mut request = PathRequest { paths: Arc::clone(paths), devices, read_memory: None };
        let bytes_max = limit::lockable_bytes() / LOCKED_DIVISOR / u64::from(shards);
        self.0.locked_budget.replace(LockedBudget::new(bytes_max, Arc::clone(paths)));
        if request.wants(IoPath::RegisteredRead) {
            store.register_scratch(bytes_max, |memory| {
                request.read_memory = Some(memory);
                self.0.ring.borrow_mut().enable_paths(&request);
                paths.state(IoPath::RegisteredRead) == PathState::On
            });
        }
        if request.read_memory.is_none() {
            self.0.ring.borrow_mut().enable_paths(&request);
        }
        if paths.state(IoPath::RegisteredRead) == PathState::On && bytes_max < store.sector_bytes()
        {
            paths.set_state(IoPath::RegisteredRead, PathState::LockedMemory);
        }
    }

    pub(crate) fn locked_budget(&self) -> Rc<LockedBudget> {
        Rc::clone(&self.0.locked_budget.borrow())
    }

    pub(crate) fn zero_copy_bytes_min(&self) -> Option<usize> {
        self.0.ring.borrow().zero_copy_bytes_min()
    }
}
