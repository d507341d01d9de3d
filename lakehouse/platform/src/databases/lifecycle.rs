//! The task of a database from a wake to the next sleep: it starts the server, keeps its logins current, and stops it.
//! However the task ends, the slot returns to `Asleep`.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::activity::Activity;
use super::server::{Server, Source};
use super::slot::{Instance, Phase, Slot, Usage};
use super::{alteration, backups, roles};
use crate::databases::Databases;
use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::logins;
use crate::shared::record::{Placement, Record};
use crate::shared::services::capacity::{Demand, Reservation};

/// Short enough that most clients still wait for the reason.
const ALLOCATION_WAIT_MAX: Duration = Duration::from_secs(10);
const ROLES_TIME_MAX: Duration = Duration::from_secs(60);
const ROLES_RETRY: Duration = Duration::from_secs(2);
/// A client that has just arrived may be waiting for the stop.
const ROLES_BEFORE_SLEEP_TIME_MAX: Duration = Duration::from_secs(2);

pub(crate) struct Lifecycle {
    pub databases: Arc<Databases>,
    pub slot: Arc<Slot>,
    pub record: Record,
    pub stop: CancellationToken,
}

impl Lifecycle {
    pub(crate) async fn run(self, source: Source) {
        let is_new = matches!(source, Source::New);
        let Some(_reservation) = self.start_step(self.reserve()).await else { return };
        let start = Box::pin(Server::start(&self.databases, &self.record, source));
        let Some(server) = self.start_step(start).await else { return };
        let usage = watch::Sender::new(Usage { holders: 0, used_at: Instant::now() });
        let instance = Arc::new(Instance { server, usage, activity: Activity::default() });
        self.slot.state.send_modify(|state| state.instance = Some(Arc::clone(&instance)));
        if self.start_step(Box::pin(self.prepare(&instance.server, is_new))).await.is_some() {
            Box::pin(self.serve(&instance)).await;
        }
        self.slot.state.send_modify(|state| state.phase = Phase::Stopping);
        if let Err(error) = Box::pin(instance.server.stop()).await {
            let error = self.report("did not stop cleanly", error);
            // An earlier error is the cause.
            self.slot.state.send_modify(|state| state.error = state.error.take().or(Some(error)));
        }
    }

    /// Returns `None` if the step has failed or was interrupted.
    async fn start_step<T>(&self, step: impl Future<Output = Result<T>>) -> Option<T> {
        let error = match self.stop.run_until_cancelled(step).await? {
            Ok(value) => return Some(value),
            Err(error) => self.report("cannot start", error),
        };
        self.slot.state.send_modify(|state| {
            state.error = Some(error);
            state.start_failed_at = Some(Instant::now());
            state.starts_failed += 1;
        });
        None
    }

    fn report(&self, what: &str, cause: ApiError) -> ApiError {
        let error = cause.kind.error(format!("the database {} {what}: {cause}", self.record.name));
        tracing::warn!("{error}");
        error
    }

    async fn reserve(&self) -> Result<Option<Reservation>> {
        if self.record.placement != Placement::Local {
            return Ok(None);
        }
        let capacity = &self.databases.capacity;
        let demand = Demand::of(&self.databases, &self.record);
        let demand = demand.map_err(|cause| ErrorKind::InvalidInput.error(cause))?;
        timeout(ALLOCATION_WAIT_MAX, capacity.reserve(&demand)).await.map(Some).map_err(|_| {
            ErrorKind::QueueFull.error(
                "other work has reserved the allocation; try again, or raise platform.memory_max \
                 or platform.cpu_max",
            )
        })
    }

    async fn prepare(&self, server: &Server, is_new: bool) -> Result<()> {
        let users = logins::users(&self.databases, &self.record);
        let wanted = server.resumed_run().map(|run| self.checked_roles(run, &users));
        if wanted.is_some() && wanted == self.slot.state.borrow().checked_roles {
            self.slot.state.send_modify(|state| state.users = users);
        } else {
            self.update_roles(server, is_new).await?;
        }
        server.open().await
    }

    fn checked_roles(&self, run: &str, users: &BTreeSet<String>) -> roles::Checked {
        let idle = self.record.database().idle();
        roles::Checked { run: run.to_owned(), users: users.clone(), idle }
    }

    /// Spares the client of the next wake a session of the superuser. If this fails, that wake updates the roles.
    async fn update_roles_before_sleep(&self, server: &Server) {
        let updating = timeout(ROLES_BEFORE_SLEEP_TIME_MAX, self.update_roles(server, false));
        if let Ok(Ok(())) = updating.await {
            self.slot.state.send_modify(|state| {
                state.checked_roles = Some(self.checked_roles(server.run_id(), &state.users));
            });
        }
    }

    async fn update_roles(&self, server: &Server, is_new: bool) -> Result<()> {
        let Lifecycle { databases, record, .. } = self;
        let users = logins::users(databases, record);
        let update = async {
            let client = server.superuser().await?;
            if is_new {
                roles::create_database(&client, &record.name).await?;
            }
            roles::update_database(&client, record).await?;
            roles::update_logins(&client, databases, record, &users).await
        };
        timeout(ROLES_TIME_MAX, update).await.map_err(|_| {
            ErrorKind::Unavailable.error(format!("Postgres did not respond in {ROLES_TIME_MAX:?}"))
        })??;
        self.slot.state.send_modify(|state| state.users = users);
        Ok(())
    }

    /// Admits clients, and returns when the server is to be stopped.
    async fn serve(&self, instance: &Instance) {
        instance.usage.send_modify(|usage| usage.used_at = Instant::now());
        self.slot.state.send_modify(|state| {
            state.phase = Phase::Running;
            state.error = None;
            state.start_failed_at = None;
            state.starts_succeeded += 1;
        });
        let server = &instance.server;
        tokio::select! {
            () = self.until_idle(instance) => self.update_roles_before_sleep(server).await,
            () = self.until_outdated() => {}
            () = self.stop.cancelled() => {}
            cause = server.exited() => {
                let error = self.report("has stopped", ErrorKind::Unavailable.error(cause));
                self.slot.state.send_modify(|state| state.error = Some(error));
            }
            never = self.follow_grants(server) => match never {},
            never = backups::maintain(&self.databases, &self.record, server) => match never {},
        }
    }

    /// The idle time counts from the last request. So the server stops as soon as Postgres has closed a pool's idle
    /// sessions, but not between the queries of a client that connects for each.
    async fn until_idle(&self, instance: &Instance) {
        let idle = self.record.database().idle();
        let mut usage = instance.usage.subscribe();
        loop {
            let due_at = usage.borrow().used_at + idle;
            sleep_until(due_at).await;
            let _ = usage.wait_for(|usage| usage.holders == 0).await;
            self.slot.until(|state| !state.is_reserved).await;
            let is_stopping = self.slot.state.send_if_modified(|state| {
                let Usage { holders, used_at } = *usage.borrow();
                let is_idle = holders == 0 && used_at.elapsed() >= idle;
                if is_idle {
                    state.phase = Phase::Stopping;
                }
                is_idle
            });
            if is_stopping {
                return;
            }
        }
    }

    async fn until_outdated(&self) {
        let mut revisions = self.databases.services.revisions();
        while !alteration::is_outdated(&self.databases, &self.record) {
            let _ = revisions.changed().await;
        }
        // A recovery or a deletion still needs this server.
        self.slot.until(|state| !state.is_reserved).await;
    }

    async fn follow_grants(&self, server: &Server) -> Infallible {
        let mut revisions = self.databases.services.revisions();
        loop {
            if logins::users(&self.databases, &self.record) != self.slot.state.borrow().users {
                while let Err(error) = self.update_roles(server, false).await {
                    self.report("has not applied a change of grants yet", error);
                    sleep(ROLES_RETRY).await;
                }
            }
            let _ = revisions.changed().await;
        }
    }
}

impl Drop for Lifecycle {
    fn drop(&mut self) {
        self.slot.state.send_modify(|state| {
            state.phase = Phase::Asleep;
            state.instance = None;
            state.users.clear();
        });
    }
}
