//! Hands a revision to the scheduler, in the transaction that stores it.

use deadpool_postgres::Transaction;

use crate::shared::error::Result;
use crate::shared::record::Kind;
use crate::shared::registry::{Activate, Revision, State};
use crate::workers::jobs::deployment;
use crate::workers::restores;

pub(crate) const ACTIVATE: Activate =
    |transaction, revision, is_restored| Box::pin(activate(transaction, revision, is_restored));

/// `is_restored` says that the deployment's earlier jobs were lost with their database.
async fn activate(
    transaction: &Transaction<'_>,
    revision: &Revision,
    is_restored: bool,
) -> Result<()> {
    let is_deployed = revision.state != State::Undeployed;
    crate::workers::queues::declare(transaction, &revision.record, is_deployed).await?;
    if revision.record.kind != Kind::Worker {
        // Of several revisions that are copied at once, only the newest is activated. An earlier one may be a worker's.
        return deployment::remove(transaction, &revision.name).await;
    }
    // An undeployed schedule gets its position back too. Without one, deploying it again would repeat all its intervals.
    if is_deployed || is_restored {
        deployment::put(transaction, revision, is_restored).await?;
    }
    if is_restored {
        restores::mark_lost(transaction, &revision.name).await?;
    }
    if !is_deployed {
        deployment::remove(transaction, &revision.name).await?;
    }
    Ok(())
}
