//! Deletes a database. Its directory goes at once, so the bucket must first have every commit that only it holds.
//! If that cannot be achieved, the deletion is refused unless it is forced.

use std::sync::Arc;
use std::time::Duration;

use super::claim::Coverage;
use super::server::{self, Source};
use super::slot::{Exclusive, exclusive};
use super::{Databases, ledger, remove};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::record::Record;
use crate::shared::registry;

/// How long a deletion waits for the WAL that a crash has left in the directory.
const LAST_WAL_TIME_MAX: Duration = Duration::from_secs(120);

/// Returns a warning if a restore may lack commits.
pub(super) async fn delete(
    databases: &Arc<Databases>,
    record: &Record,
    author: &str,
    is_forced: bool,
) -> Result<Option<String>> {
    // This refusal must not end any session.
    registry::databases::check_delete(databases, record).await?;
    let was_awake = databases.keep_awake(&record.database().id).is_some();
    let exclusive = exclusive(databases, record).await?;
    let archiving = Box::pin(archive_all(databases, record, &exclusive, was_awake));
    let too_slow = |_| Err(ErrorKind::Unavailable.error("archiving them took too long"));
    let archived =
        tokio::time::timeout(LAST_WAL_TIME_MAX, archiving).await.unwrap_or_else(too_slow);
    exclusive.stop().await;
    let name = &record.name;
    let problem = format!("the backups of {name} may lack commits");
    let warning = match archived {
        Ok(Coverage::Complete) => None,
        Ok(_) => Some(format!("{problem}, because its data directory is missing")),
        Err(error) if is_forced => Some(format!("{problem} ({error})")),
        Err(error) => {
            return Err(ErrorKind::Conflict.error(format!(
                "nothing was deleted, because {problem} ({error}); try again once it wakes, or \
                 accept their loss with `nilas db delete {name} --force`"
            )));
        }
    };
    registry::databases::delete(&databases.context, record, author).await?;
    remove(databases, record).await;
    Ok(warning.inspect(|warning| tracing::warn!("{warning}")))
}

/// Starts and stops the server if the bucket may lack commits that its directory has.
async fn archive_all(
    databases: &Arc<Databases>,
    record: &Record,
    exclusive: &Exclusive,
    was_awake: bool,
) -> Result<Coverage> {
    let id = &record.database().id;
    let seen = ledger::read(databases, id).await?;
    // The stop has just checked the archive.
    if was_awake && exclusive.has_stopped_cleanly() && seen.current()?.is_complete {
        return Ok(Coverage::Complete);
    }
    let coverage = server::coverage(databases, record, &seen).await?;
    if coverage != Coverage::Pending {
        return Ok(coverage);
    }
    exclusive.start(record.clone(), Source::Existing).await?.server().archive_wal().await?;
    exclusive.stop().await;
    if !ledger::read(databases, id).await?.current()?.is_complete {
        let message = format!("its last WAL was not archived; see `nilas logs {}`", record.name);
        return Err(ErrorKind::Unavailable.error(message));
    }
    Ok(Coverage::Complete)
}
