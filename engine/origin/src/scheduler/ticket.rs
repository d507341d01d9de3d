//! The class of a task's origin requests, which can rise while they wait.
//! It is task-local, so retries and the requests of an overlay inherit it.

use std::cell::Cell;
use std::pin::Pin;
use std::rc::Rc;

use tokio::sync::Notify;

use super::SchedulerMutation;

tokio::task_local! {
    static CURRENT: Ticket;
}

/// The priority of a request, from the least to the most urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// Read-ahead and scan prefetch, which no client waits for yet. They use spare capacity, and
    /// may be dropped.
    Speculative,
    /// A job of the node, such as warming or an upload. It keeps a share of the bytes.
    Background,
    /// A request that a client waits for.
    Demand,
}

/// Says how requests are scheduled. Clones share their class. The default is for a request that is relayed for a client.
#[derive(Clone, Debug, Default)]
pub struct Ticket {
    /// `None` for [`Class::Demand`], which never changes and so needs no allocation.
    shared: Option<Rc<Shared>>,
    pub(super) is_for_cache: bool,
}

#[derive(Debug)]
struct Shared {
    class: Cell<Class>,
    is_withdrawn: Cell<bool>,
    changed: Notify,
}

impl Ticket {
    pub fn new(class: Class) -> Ticket {
        let shared = (class != Class::Demand).then(|| {
            Rc::new(Shared {
                class: Cell::new(class),
                is_withdrawn: Cell::new(false),
                changed: Notify::new(),
            })
        });
        Ticket { shared, is_for_cache: false }
    }

    /// A ticket for reads whose bodies go into the cache's memory, and so need only small buffers.
    pub fn for_cache(class: Class) -> Ticket {
        Ticket { is_for_cache: true, ..Ticket::new(class) }
    }

    /// The ticket of the innermost [`Ticket::scope`], or the default.
    pub fn current() -> Ticket {
        CURRENT.try_with(Ticket::clone).unwrap_or_default()
    }

    /// Applies the ticket to all requests that `work` makes. It is pinned so that a large future is not copied.
    pub fn scope<F: Future>(self, work: Pin<&mut F>) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }

    pub fn class(&self) -> Class {
        self.shared.as_ref().map_or(Class::Demand, |shared| shared.class.get())
    }

    /// Raises the class to at least `class`.
    pub fn promote(&self, class: Class) {
        if let Some(shared) = &self.shared
            && class > shared.class.get()
            && !SchedulerMutation::NeverPromoted.is_planted()
        {
            shared.class.set(class);
            shared.is_withdrawn.set(false);
            shared.changed.notify_waiters();
        }
    }

    /// Makes speculative requests fail with `Busy` instead of waiting. Those in flight go on.
    pub fn withdraw(&self) {
        if let Some(shared) = &self.shared
            && shared.class.get() == Class::Speculative
            && !SchedulerMutation::NeverWithdrawn.is_planted()
            && !shared.is_withdrawn.replace(true)
        {
            shared.changed.notify_waiters();
        }
    }

    /// Completes once the ticket is withdrawn, or its class is no longer `class`.
    pub(crate) async fn changed_from(&self, class: Class) {
        let Some(shared) = &self.shared else { return std::future::pending().await };
        while shared.class.get() == class && !shared.is_withdrawn.get() {
            shared.changed.notified().await;
        }
    }
}
