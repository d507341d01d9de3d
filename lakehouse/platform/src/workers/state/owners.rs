//! Keeps the names of the deployments that have state in the bucket, so that a Postgres which has lost it can tell.
//!
//! A name is stored in Postgres, then in the bucket, and only then is the first value written. So a name that only the
//! bucket has proves a loss.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::shared::document::Format;
use crate::shared::error::Result;
use crate::shared::postgres::notify;
use crate::workers::{Workers, jobs};

const OBJECT: &str = "_nilas/state/owners.json";
const MARK_MISSING: &str = "
    WITH missing AS (INSERT INTO state_owners SELECT unnest($1::text[]) ON CONFLICT DO NOTHING RETURNING deployment)
    INSERT INTO losses SELECT deployment, 'Postgres no longer has its state' FROM missing ON CONFLICT DO NOTHING";

/// The names that this process has seen in the bucket. Their writes do not depend on it.
#[derive(Default)]
pub(in crate::workers) struct Known(watch::Sender<BTreeSet<String>>);

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Stored {
    deployments: BTreeSet<String>,
}

impl Format for Stored {
    const VERSION: u32 = 1;
}

/// Must succeed before a value is written.
pub(super) async fn register(workers: &Workers, deployment: &str) -> Result<()> {
    if workers.state_owners.0.borrow().contains(deployment) {
        return Ok(());
    }
    // Otherwise the new row could hide a loss.
    reconcile(workers).await?;
    let insert = "INSERT INTO state_owners VALUES ($1) ON CONFLICT DO NOTHING";
    workers.database.client().await?.execute(insert, &[&deployment]).await?;
    reconcile(workers).await
}

/// Marks the workers that Postgres lacks, and gives the bucket the names that it lacks.
pub(in crate::workers) async fn reconcile(workers: &Workers) -> Result<()> {
    let document = workers.platform.documents.at::<Stored>(workers.platform.storage.path(OBJECT));
    let in_bucket = document.read().await?.unwrap_or_default().deployments;
    let client = workers.database.client().await?;
    if client.execute(MARK_MISSING, &[&Vec::from_iter(&in_bucket)]).await? > 0 {
        notify(&client, jobs::TOPIC).await?;
    }
    let rows = client.query("SELECT deployment FROM state_owners", &[]).await?;
    drop(client);
    let all: BTreeSet<String> = rows.iter().map(|row| row.get(0)).collect();
    if all != in_bucket {
        let add = |old: Option<Stored>| {
            Ok(Stored { deployments: &old.unwrap_or_default().deployments | &all })
        };
        document.update(add).await?;
    }
    workers.state_owners.0.send_modify(|known| known.extend(all));
    Ok(())
}
