//! Changes the options of a database, without waking it. A running server stops if it has other limits or another
//! durability.
//!
//! The options are in two places: servers start from the registry, while pruning and restores read the ledger. If a
//! change is interrupted, the ledger has the longer retention, and repeating the change completes it.

use std::sync::Arc;

use super::options::Adjustable;
use super::{Databases, find, ledger, stream};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::record::Record;
use crate::shared::registry::{self, check_placement};
use crate::shared::services::capacity::Resources;

/// The node's status knows a database only by its ID, and prints a command with that.
pub(super) fn resolve_name(databases: &Databases, name_or_id: String) -> String {
    let by_id = super::all(databases).into_iter().find(|it| it.record.database().id == name_or_id);
    by_id.map_or(name_or_id, |it| it.name.clone())
}

/// Returns once new connections get a server with these options.
pub(super) async fn alter(
    databases: &Arc<Databases>,
    name: &str,
    options: &Adjustable,
    author: &str,
) -> Result<()> {
    let _one_at_a_time = databases.altering.lock().await;
    let mut record = find(databases, name)?.record.clone();
    options.apply(&mut record)?;
    check_placement(databases, &record)
        .await
        .map_err(|(_, cause)| ErrorKind::InvalidInput.error(cause))?;
    if options.sets_durability() {
        stream::method(databases, &record)?;
    }
    let id = &record.database().id;
    let extending = ledger::update(databases, id, |ledger| {
        if let Some(database) = &mut ledger.record.database {
            database.retention_ms = database.retention_ms.max(record.database().retention_ms);
        }
        Ok(())
    });
    extending.await?;
    registry::databases::alter(&databases.context, &record, author).await?;
    databases.capacity.resize_database(id, Resources::of(&record));
    ledger::update(databases, id, |ledger| options.apply(&mut ledger.record)).await?;
    if let Some(awake) = databases.keep_awake(id)
        && is_outdated(databases, awake.server().record())
    {
        databases.slot(&record).until_stopping(&awake).await;
    }
    Ok(())
}

/// Whether a server that was started from `running` must stop for the latest options to apply.
pub(super) fn is_outdated(databases: &Databases, running: &Record) -> bool {
    let fixed_at_start =
        |it: &Record| (Resources::of(it), it.database().idle_ms, it.database().chosen_durability());
    find(databases, &running.name).is_ok_and(|latest| {
        latest.record.database().id == running.database().id
            && fixed_at_start(&latest.record) != fixed_at_start(running)
    })
}
