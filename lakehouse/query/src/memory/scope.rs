//! Charges the work of a future or a closure to an account, including the tasks that DataFusion spawns for it.
//! Other tasks, such as the shared loads of the caches, belong to no query.

use std::any::Any;

use datafusion::common::runtime::{JoinSetTracer, set_join_set_tracer};
use futures::future::BoxFuture;

use super::accounts::{self, Account, NOBODY, Owner};

/// Restores the previous account, also after a panic.
struct Entered(Owner);

impl Drop for Entered {
    fn drop(&mut self) {
        accounts::switch_to(self.0);
    }
}

impl Account {
    /// Charges what `work` allocates on this thread.
    pub(crate) fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        let _entered = Entered(accounts::switch_to(self.0));
        work()
    }

    /// Charges what `work` allocates while it is polled.
    pub(crate) fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> + use<F> {
        let mut work = Box::pin(work);
        std::future::poll_fn(move |context| self.enter(|| work.as_mut().poll(context)))
    }
}

/// Charges `work` to no query, because its result goes into a cache with a limit of its own.
pub(crate) fn unowned<F: Future>(work: F) -> impl Future<Output = F::Output> {
    Account(NOBODY).scope(work)
}

/// [`unowned`] for a closure. Its allocations never wait, so it may hold a lock that all queries share.
pub(crate) fn for_cache<T>(work: impl FnOnce() -> T) -> T {
    Account(NOBODY).enter(work)
}

type Erased = Box<dyn Any + Send>;

struct Inheritance;

impl JoinSetTracer for Inheritance {
    fn trace_future(&self, task: BoxFuture<'static, Erased>) -> BoxFuture<'static, Erased> {
        Box::pin(Account::current().scope(task))
    }

    fn trace_block(
        &self,
        work: Box<dyn FnOnce() -> Erased + Send>,
    ) -> Box<dyn FnOnce() -> Erased + Send> {
        let account = Account::current();
        Box::new(move || account.enter(work))
    }
}

/// Makes DataFusion's tasks work for the account of the code that spawns them.
pub(crate) fn follow_tasks() {
    // Fails only if it has been called before.
    let _ = set_join_set_tracer(&Inheritance);
}
