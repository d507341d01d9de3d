//! Hands a revision to the scheduler, in the transaction that stores it.

use deadpool_postgres::Transaction;
use serde_json::json;

use crate::shared::error::{ErrorKind, Result};
use crate::shared::record::{Kind, Trigger};
use crate::shared::registry::{Activate, Deployed, Revision, State};
use crate::workers::events::Subscription;
use crate::workers::jobs::deployment::{self, Deployment};
use crate::workers::restores;

pub const ACTIVATE: Activate =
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
        deployment::put(transaction, &settings(revision, is_restored)?).await?;
    }
    if is_restored {
        restores::mark_lost(transaction, &revision.name).await?;
    }
    if !is_deployed {
        deployment::remove(transaction, &revision.name).await?;
    }
    Ok(())
}

fn settings(revision: &Revision, is_restored: bool) -> Result<Deployment> {
    let record = &revision.record;
    let mut deployment = Deployment {
        name: revision.name.clone(),
        revision: revision.revision,
        is_paused: revision.state == State::Paused,
        is_restored,
        concurrency: if record.overwrites_rows() { 1 } else { record.concurrency.cast_signed() },
        attempts: record.attempts.cast_signed(),
        schedule: None,
        subscriptions: Vec::new(),
        webhook_secret: None,
        record: json!(Deployed { record: record.clone(), code: revision.code.clone() }),
    };
    for trigger in record.triggers.iter().cloned() {
        match trigger {
            Trigger::Cron(cron) => {
                let invalid =
                    |cause| ErrorKind::Internal.error(format!("{}: {cause}", record.name));
                deployment.schedule = Some(cron.schedule().map_err(invalid)?);
            }
            Trigger::Webhook { secret } => deployment.webhook_secret = Some(secret),
            Trigger::Event { event_type: kind, source, subject, .. } => {
                deployment.subscriptions.push(Subscription { kind, source, subject });
            }
            Trigger::Queue { .. } => {}
        }
    }
    Ok(deployment)
}
