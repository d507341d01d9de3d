//! What still keeps a deployment from working after a change has made it active.
//! The change has been applied by then, so each finding is a warning in its response.

use super::revision::{self, Revision, State};
use crate::shared::Context;
use crate::shared::error::Result;
use crate::shared::record::{DEPLOYMENT_CALLER, Kind, Record};

pub(super) async fn find(context: &Context, revision: &Revision) -> Vec<String> {
    // An outage of Postgres must not make the applied change look like a failed one.
    let mut warnings = stops(context, &revision.name).await.unwrap_or_default();
    warnings.extend(super::sources::warnings(context, &revision.record).await.unwrap_or_default());
    warnings.extend(unknown_callers(context, &revision.record).await.unwrap_or_default());
    for (_, name) in revision.record.needed_secrets() {
        if let Err(error) = context.secret(name).await {
            warnings.push(error.message);
        }
    }
    warnings
}

/// A caller may be created later, so a name that matches nothing is not an error.
async fn unknown_callers(context: &Context, record: &Record) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    let Some(container) = &record.container else { return Ok(warnings) };
    for caller in &container.callers {
        let (exists, expected) = match caller.strip_prefix(DEPLOYMENT_CALLER) {
            Some(name) => {
                let client = context.database.client().await?;
                let latest = revision::latest(&client, name).await?;
                let exists = latest.is_some_and(|it| {
                    it.state != State::Undeployed && it.record.kind != Kind::Database
                });
                (exists, "a deployed worker or container")
            }
            None => (context.platform.keys.get(caller).is_some(), "an access key"),
        };
        if !exists {
            warnings.push(format!(
                "{caller:?} in `callers` is not {expected}; correct the name, or create that caller"
            ));
        }
    }
    Ok(warnings)
}

async fn stops(context: &Context, name: &str) -> Result<Vec<String>> {
    let select =
        "SELECT 'it is still stopped: ' || cause FROM stopped_subscriptions WHERE deployment = $1";
    let rows = context.database.client().await?.query(select, &[&name]).await?;
    Ok(rows.iter().filter_map(|row| row.get(0)).collect())
}
