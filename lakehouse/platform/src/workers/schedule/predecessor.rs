//! Tells a renamed worker from another loader of the same table. Both take over the position that they find, but only
//! for the first does it stand for the right rows.

use tokio_postgres::types::Json;

use crate::shared::error::Result;
use crate::shared::record::Record;
use crate::shared::registry::{self, Revision, code};
use crate::workers::Workers;

const NEWEST: &str = "SELECT document FROM revisions
    WHERE position_name = $1 AND (name = $2 OR $2 IS NULL) ORDER BY sequence DESC LIMIT 1";

/// The name of the worker that has left a position, unless it had the same code and inputs as `record`.
pub(super) async fn if_different(
    workers: &Workers,
    record: &Record,
    position_name: &str,
    name: Option<&str>,
) -> Result<Option<String>> {
    if !record.keeps_intervals() {
        return Ok(None);
    }
    let client = workers.database.client().await?;
    let Some(row) = client.query_opt(NEWEST, &[&position_name, &name]).await? else {
        return Ok(Some(position_name.to_owned()));
    };
    let Json(former): Json<Revision> = row.try_get(0)?;
    let own = registry::live(&client, &record.name).await?;
    drop(client);
    let inputs = |it: &Record| (it.env.clone(), it.secrets.clone(), it.grants.clone());
    let is_same = inputs(record) == inputs(&former.record)
        && code::is_same_program(&workers.platform, &own, &former).await?;
    Ok((!is_same).then_some(former.name))
}
