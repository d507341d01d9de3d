//! The roots that wait for a listing, each once and in arrival order, with the objects that were read under them.

use std::collections::VecDeque;
use std::sync::Arc;

use nilas_base::HashMap;

use crate::object::identity::{NameRef, ObjectName};

/// Roots that wait. At 30 ms a listing, the last one waits for half a minute.
const ROOTS_MAX: usize = 1024;
/// Objects that are marked immutable, and so journalled, as soon as their root turns out to be a table's. Any others
/// are marked at their next read.
const OBJECTS_MAX: usize = 4096;

/// A bounded queue without duplicate roots.
#[derive(Default)]
pub(super) struct RootQueue {
    order: VecDeque<Arc<ObjectName>>,
    objects: HashMap<Arc<ObjectName>, Vec<Arc<ObjectName>>>,
    object_count: usize,
}

impl RootQueue {
    /// Adds an object under a root, as far as there is room for either.
    pub(super) fn push(&mut self, root: NameRef<'_>, object: &Arc<ObjectName>) {
        if self.order.len() < ROOTS_MAX && !self.objects.contains_key(&root) {
            let root = root.to_name();
            self.objects.insert(Arc::clone(&root), Vec::new());
            self.order.push_back(root);
        }
        if self.object_count < OBJECTS_MAX
            && let Some(objects) = self.objects.get_mut(&root)
        {
            objects.push(Arc::clone(object));
            self.object_count += 1;
        }
    }

    /// The oldest root. It stays queued, and collects objects, until [`RootQueue::pop`].
    pub(super) fn first(&self) -> Option<Arc<ObjectName>> {
        self.order.front().cloned()
    }

    /// Removes the oldest root and returns its objects.
    pub(super) fn pop(&mut self) -> Vec<Arc<ObjectName>> {
        let root = self.order.pop_front();
        let objects = root.and_then(|root| self.objects.remove(&root)).unwrap_or_default();
        self.object_count -= objects.len();
        objects
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roots_leave_once_each_in_order_and_both_limits_hold() {
        let mut queue = RootQueue::default();
        for number in 0..20 * ROOTS_MAX {
            let key = format!("{}/", number % (2 * ROOTS_MAX));
            let root = NameRef { bucket: "lake", key: &key };
            queue.push(root, &root.to_name());
        }
        let mut objects = 0;
        for number in 0..ROOTS_MAX {
            let root = queue.first().expect("the queue is full");
            assert_eq!(*root.key, format!("{number}/"));
            objects += queue.pop().len();
        }
        assert_eq!((queue.first(), objects, queue.object_count), (None, OBJECTS_MAX, 0));
    }
}
