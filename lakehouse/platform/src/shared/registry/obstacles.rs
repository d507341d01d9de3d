//! What still keeps a deployment from working after a change has made it active.
//! The change has been applied by then, so each finding is a warning in its response.

use super::revision::Revision;
use crate::shared::Context;
use crate::shared::error::Result;

pub(super) async fn find(context: &Context, revision: &Revision) -> Vec<String> {
    // An outage of Postgres must not make the applied change look like a failed one.
    let mut warnings = stops(context, &revision.name).await.unwrap_or_default();
    warnings.extend(super::sources::warnings(context, &revision.record).await.unwrap_or_default());
    for (_, name) in revision.record.needed_secrets() {
        if let Err(error) = context.secret(name).await {
            warnings.push(error.message);
        }
    }
    warnings
}

async fn stops(context: &Context, name: &str) -> Result<Vec<String>> {
    let select =
        "SELECT 'it is still stopped: ' || cause FROM stopped_subscriptions WHERE deployment = $1";
    let rows = context.database.client().await?.query(select, &[&name]).await?;
    Ok(rows.iter().filter_map(|row| row.get(0)).collect())
}
