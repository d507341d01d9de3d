//! Sets up a shard's optional I/O paths, which its ring and its data store share.

use std::sync::Arc;

use super::Reactor;
use crate::io::file::File;
use crate::io::paths::{IoPath, IoPaths, PathRequest, PathState};
use crate::store::Store;

impl Reactor {
    /// Tries each of the ring's paths that is not [`PathState::Off`] in `paths`, and records the results there. `store`
    /// must be unused: it sets memory aside for reads of `devices`, if the ring can register that.
    pub fn enable_paths(&self, paths: &Arc<IoPaths>, devices: Vec<File>, store: &mut Store) {
        if devices.is_empty() {
            paths.set_state(IoPath::RegisteredRead, PathState::NoDevice);
            paths.set_state(IoPath::PolledRead, PathState::NoDevice);
        }
        let mut request = PathRequest { paths: Arc::clone(paths), devices, read_memory: None };
        if request.wants(IoPath::RegisteredRead) {
            store.register_scratch(|memory| {
                request.read_memory = Some(memory);
                self.0.ring.borrow_mut().enable_paths(&request);
                paths.state(IoPath::RegisteredRead) == PathState::On
            });
        }
        if request.read_memory.is_none() {
            self.0.ring.borrow_mut().enable_paths(&request);
        }
    }

    pub(crate) fn zero_copy_bytes_min(&self) -> Option<usize> {
        self.0.ring.borrow().zero_copy_bytes_min()
    }
}
