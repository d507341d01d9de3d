//! The endpoints under `/v1/nilas/`, which the REST specification lacks and `/v1/config` does not list.
//! `nilas-query`, `nilas doctor` and `nilas catalog restore` use them.

use std::sync::Arc;

use axum::Json;
use axum::response::{IntoResponse, Response};
use futures::{StreamExt, TryStreamExt, stream};
use nilas_iceberg::catalog::TableName;
use nilas_service::access::Mode;
use object_store::ObjectStore;
use serde_json::json;

use super::call::Call;
use crate::Catalog;
use crate::access::covers;
use crate::commit::version_after;
use crate::error::{Kind, Result};
use crate::folders::is_exposed;
use crate::location::Location;

const LISTINGS_IN_FLIGHT_MAX: usize = 32;

/// The folders of all tables that the caller sees. With `?exposed`, only the tables that keys for other namespaces reach.
pub(super) async fn list_folders(call: Call) -> Result<Response> {
    let (state, root) = (call.catalog.state.current().await?, &call.catalog.storage.root);
    let mut keys = call.catalog.keys.all();
    let asks_for_keys = call.parameter("exposed").is_some();
    if asks_for_keys {
        check_owner(&call)?;
    }
    keys.retain(|key| !key.is_unrestricted());
    let mut tables = Vec::new();
    for (name, table) in
        state.tables().filter(|it| covers(&call.key, &it.1.location, Mode::ReadOnly))
    {
        let folders = Vec::from_iter(table.folders());
        let mut item =
            json!({"namespace": name.namespace.0, "name": name.name, "folders": folders});
        if asks_for_keys {
            let exposed = keys.iter().filter(|key| is_exposed(key, root, &name.namespace, table));
            let exposed = Vec::from_iter(exposed.map(|key| key.access_key.as_str()));
            if exposed.is_empty() {
                continue;
            }
            item["exposed-to"] = exposed.into();
        }
        tables.push(item);
    }
    Ok(Json(json!({"location": root, "tables": tables})).into_response())
}

fn check_owner(call: &Call) -> Result<()> {
    if !call.key.is_system_admin() {
        return Err(Kind::Forbidden.error(
            "this needs an access key with the mode admin and without buckets or prefixes",
        ));
    }
    Ok(())
}

pub(super) async fn restore(call: Call) -> Result<Response> {
    check_owner(&call)?;
    let catalog = call.catalog;
    let mut outcome = catalog.state.restore().await?;
    if outcome.is_restored {
        let mut checks = Vec::new();
        for (name, table) in outcome.state.tables().chain(outcome.state.views()) {
            checks.push(check_is_last(Arc::clone(&catalog), name.clone(), table.metadata.clone()));
        }
        let warnings: Vec<_> =
            stream::iter(checks).buffered(LISTINGS_IN_FLIGHT_MAX).collect().await;
        outcome.warnings.extend(warnings.into_iter().flatten());
    }
    let tables = outcome.state.tables().count();
    let body =
        json!({"restored": outcome.is_restored, "tables": tables, "warnings": outcome.warnings});
    Ok(Json(body).into_response())
}

/// Warns if a table has a later metadata file than `current`. Only its owner can tell whether that was committed.
async fn check_is_last(
    catalog: Arc<Catalog>,
    name: TableName,
    current: Location,
) -> Option<String> {
    let folder = current.parent();
    let mut files = catalog.storage.client(&folder).list(Some(folder.path()));
    let mut last = current.path().clone();
    loop {
        let file = match files.try_next().await {
            Ok(Some(file)) => file.location,
            Ok(None) => break,
            Err(error) => {
                return Some(format!("{name} was not checked for later commits: {error}"));
            }
        };
        if file.as_ref().ends_with(".metadata.json") && version_after(&file) > version_after(&last)
        {
            last = file;
        }
    }
    (last != *current.path()).then(|| {
        format!(
            "{name} has the later metadata file s3://{}/{last}; if that commit had succeeded, \
             register it again with that file",
            folder.bucket()
        )
    })
}
