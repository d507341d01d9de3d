//! What the API and the metrics say about databases. Nothing here wakes one.

use axum::Json;
use futures::future::join_all;
use jiff::Timestamp;
use nilas_service::exposition::Exposition;
use serde::Serialize;

use super::backups;
use super::slot::Phase;
use super::stream::{self, Method};
use crate::databases::Databases;
use crate::shared::error::Result;
use crate::shared::logins;
use crate::shared::record::{Database, Placement, Record};

#[derive(Serialize)]
pub(crate) struct Description {
    name: String,
    #[serde(flatten)]
    database: Database,
    placement: Placement,
    memory_bytes: u64,
    cpu: f64,
    state: &'static str,
    error: Option<String>,
    pub(super) warning: Option<String>,
    connections: usize,
    /// `None` if the node's settings no longer allow the database's durability.
    wal: Option<Method>,
    last_backup_at: Option<Timestamp>,
    granted_to: Vec<String>,
}

impl Description {
    pub(crate) async fn new(databases: &Databases, record: &Record) -> Description {
        let backup = backups::last_backup(databases, record).await;
        let warning = backup.is_missing.then(|| {
            format!("the bucket has no backup of it; run `nilas db backup {}`", record.name)
        });
        let generation = backups::generation(databases, record.database());
        let database = Database { generation, ..record.database().clone() };
        let slot = databases.existing_slot(&database.id).unwrap_or_default();
        let (phase, error) = {
            let state = slot.state.borrow();
            (state.phase, state.error.as_ref().map(ToString::to_string))
        };
        Description {
            name: record.name.clone(),
            placement: record.placement,
            memory_bytes: record.memory_bytes,
            cpu: record.cpu,
            state: match phase {
                Phase::Asleep if error.is_some() => "failed",
                Phase::Asleep => "asleep",
                Phase::Starting => "starting",
                Phase::Running => "running",
                Phase::Stopping => "stopping",
            },
            error: error.or_else(|| stream::problem(databases, &database.id)),
            connections: slot.clients(),
            wal: stream::method(databases, record).ok(),
            last_backup_at: backup.time,
            warning,
            granted_to: logins::grantees(databases, record),
            database,
        }
    }
}

pub(crate) async fn describe(databases: &Databases, name: &str) -> Result<Json<Description>> {
    Ok(Json(Description::new(databases, &super::find(databases, name)?.record).await))
}

pub(crate) async fn describe_all(databases: &Databases) -> Vec<Description> {
    join_all(super::all(databases).iter().map(|it| Description::new(databases, &it.record))).await
}

/// Only the leader has samples.
pub(crate) fn write_metrics(databases: &Databases, page: &mut Exposition) {
    let mut slots = Vec::new();
    for revision in super::all(databases).iter().filter(|_| databases.services.is_leading()) {
        let slot = databases.existing_slot(&revision.record.database().id);
        slots.push((revision.name.clone(), slot.unwrap_or_default()));
    }
    let help = "1 if the database's server is running, and 0 if it sleeps, starts or stops.";
    let mut running = page.gauge("nilas_platform_database_running", help);
    for (name, slot) in &slots {
        running
            .sample(&[("database", name)], u8::from(slot.state.borrow().phase == Phase::Running));
    }
    let help = "Clients that are connected to the database, or wait for it to start.";
    let mut connections = page.gauge("nilas_platform_database_connections", help);
    for (name, slot) in &slots {
        connections.sample(&[("database", name)], slot.clients());
    }
    let help = "Starts of the database's server, by outcome: succeeded or failed.";
    let mut starts = page.counter("nilas_platform_database_starts_total", help);
    for (name, slot) in &slots {
        let state = slot.state.borrow();
        starts.sample(&[("database", name), ("outcome", "succeeded")], state.starts_succeeded);
        starts.sample(&[("database", name), ("outcome", "failed")], state.starts_failed);
    }
    backups::write_metrics(databases, page);
}
