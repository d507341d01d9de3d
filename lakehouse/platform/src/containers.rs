//! Containers: HTTP services that start on their first request and scale back to zero.
//!
//! Each container is a [`Service`], whose state is behind one mutex. Three parties use it:
//!
//! - A request takes a [`Lease`] on a ready replica, or waits for one.
//! - The `controller` applies the decisions of `scaling`, by adding replicas and changing their phases.
//! - The task of each `replica` does what its phase asks for, and reports back with another phase.
//!
//! No timer runs for a sleeping container.

mod controller;
mod fleet;
pub(crate) mod gateway;
mod health;
mod home;
pub(crate) mod launch;
pub(crate) mod metrics;
mod peak;
mod replica;
mod scaling;
mod service;
mod sizing;
mod status;
mod version;

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::fleet::Mode;
use self::service::Service;
pub(crate) use self::service::{Lease, Refusal};
pub(crate) use self::status::routes;
use crate::shared::Context;
use crate::shared::services::Revisions;

/// The containers of this process. It has some only while it is the leader.
pub(crate) struct Containers {
    context: Arc<Context>,
    term: Mutex<Option<Term>>,
    sockets: gateway::Sockets,
}

struct Term {
    revisions: watch::Receiver<Revisions>,
    /// An undeployed container stays, so that its successor waits for its instance to end.
    services: BTreeMap<String, Arc<Service>>,
    /// Those whose controller has yet to be started.
    added: Vec<Arc<Service>>,
}

impl Deref for Containers {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.context
    }
}

impl Containers {
    pub(crate) fn new(context: &Arc<Context>) -> Containers {
        Containers {
            context: Arc::clone(context),
            term: Default::default(),
            sockets: Default::default(),
        }
    }

    /// Finds a replica for one request, and waits for it to start if need be. It is cancel safe.
    /// `session` is the ID of the replica that has served the client before.
    pub(crate) async fn acquire(
        &self,
        name: &str,
        session: Option<&str>,
    ) -> Result<Lease, Refusal> {
        let service = match &*self.term() {
            Some(term) => term.services.get(name).cloned().ok_or(Refusal::Unknown)?,
            None => return Err(Refusal::closing()),
        };
        service.acquire(session).await
    }

    /// Those that are deployed, by name.
    fn deployed(&self) -> Vec<Arc<Service>> {
        let term = self.term();
        let services = term.iter().flat_map(|term| term.services.values());
        services.filter(|it| it.state().fleet.mode != Mode::Undeployed).cloned().collect()
    }

    /// Applies new revisions first, so that a request that follows a deploy sees it.
    fn term(&self) -> MutexGuard<'_, Option<Term>> {
        let mut guard = self.term.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(term) = &mut *guard
            && term.revisions.has_changed().unwrap_or(false)
        {
            term.apply_revisions();
        }
        guard
    }

    fn take_added(&self) -> Vec<Arc<Service>> {
        self.term().as_mut().map(|term| std::mem::take(&mut term.added)).unwrap_or_default()
    }
}

impl Term {
    fn apply_revisions(&mut self) {
        let revisions = Arc::clone(&self.revisions.borrow_and_update());
        for (name, revision) in revisions.iter() {
            if let Some(service) = self.services.get(name) {
                service.update(|fleet| fleet.revise(revision));
            } else if Mode::of(revision) != Mode::Undeployed {
                let service = Arc::new(Service::new(revision));
                self.services.insert(name.clone(), Arc::clone(&service));
                self.added.push(service);
            }
        }
    }
}

/// Runs the containers until `term` is cancelled and all replicas have ended.
pub(crate) async fn serve(containers: Arc<Containers>, term: CancellationToken) {
    let mut revisions = containers.services.revisions();
    revisions.mark_changed();
    *containers.term() =
        Some(Term { revisions: revisions.clone(), services: BTreeMap::new(), added: Vec::new() });
    let mut controllers = JoinSet::new();
    let control = |service| controller::run(Arc::clone(&containers), service);
    loop {
        tokio::select! {
            () = term.cancelled() => break,
            Some(ended) = controllers.join_next() => ended.expect("a controller does not panic"),
            Ok(()) = revisions.changed() => {
                for service in containers.take_added() {
                    controllers.spawn(control(service));
                }
            }
        }
    }
    let Term { services, added, .. } = containers.term().take().expect("it was set above");
    for service in services.values() {
        service.update(|fleet| fleet.close());
    }
    // Requests may be waiting for these already, and need their refusal.
    for service in added {
        controllers.spawn(control(service));
    }
    controllers.join_all().await;
}
