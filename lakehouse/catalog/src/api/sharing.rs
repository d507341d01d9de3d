//! What `nilas share` needs to make a key for some namespaces. Rights are on folders, and a table that was renamed or
//! given a location need not be in its namespace's folder. So the key could cover too much, or too little.

use axum::Json;
use axum::response::{IntoResponse, Response};
use nilas_iceberg::catalog::Namespace;
use nilas_service::access::{Mode, SYSTEM_NAMESPACE};
use serde_json::json;

use super::call::Call;
use crate::access::covers;
use crate::error::{Kind, Result, bad_request};
use crate::location::Location;
use crate::names::namespace_folder;
use crate::state::State;

/// The most uncovered tables that are named.
const TABLES_NAMED_MAX: usize = 20;

/// The parameters are each `namespace`, with dots between its levels, and the `host` at which the key will be used.
pub(super) async fn describe(call: Call) -> Result<Response> {
    let root = &call.catalog.storage.root;
    if !covers(&call.key, root, Mode::Admin) {
        return Err(
            Kind::Forbidden.error("sharing needs an admin key that covers platform.location")
        );
    }
    let state = call.catalog.state.current().await?;
    let parameters = form_urlencoded::parse(call.head.uri.query().unwrap_or_default().as_bytes());
    let names = parameters.filter(|(key, _)| key == "namespace");
    let shared = names.map(|(_, name)| find(&state, &name)).collect::<Result<Vec<_>>>()?;
    let folders: Vec<Location> = shared.iter().map(|it| root.join(&namespace_folder(it))).collect();
    let mut uncovered = Vec::new();
    for (name, table) in state.tables().chain(state.views()) {
        if shared.iter().any(|it| name.namespace.0.starts_with(&it.0)) {
            if !table.folders().all(|own| folders.iter().any(|it| it.contains(own))) {
                uncovered.push(name.to_string());
            }
        } else if let Some(own) =
            table.folders().find(|own| folders.iter().any(|it| it.overlaps(own)))
        {
            let (kind, remedy) = match state.find(name) {
                Some(_) => ("table", "copy it to a new table and purge it"),
                None => ("view", "drop it, delete that folder and create it again"),
            };
            return Err(bad_request(format!(
                "the key would also cover files of the {kind} {name}, which is in {own}; share its \
                 namespace too, or {remedy}"
            )));
        }
    }
    uncovered.truncate(TABLES_NAMED_MAX);
    let Some(vendor) = &call.catalog.vendor else {
        return Err(bad_request("engines get no credentials for tables; set auth.session_secret"));
    };
    let prefixes: Vec<String> = folders.iter().map(Location::prefix).collect();
    let response = json!({
        "bucket": root.bucket(),
        "prefixes": prefixes,
        "uncovered_tables": uncovered,
        "s3_endpoint": vendor.endpoint.for_host(&call.parameter("host").unwrap_or_default()),
    });
    Ok(Json(response).into_response())
}

fn find(state: &State, name: &str) -> Result<Namespace> {
    if name == SYSTEM_NAMESPACE {
        return Err(bad_request(format!("{name} has the system tables, and cannot be shared")));
    }
    let mut found = state.namespaces().map(|(it, _)| it).filter(|it| it.0.join(".") == name);
    match (found.next(), found.next()) {
        (Some(only), None) => Ok(only.clone()),
        (Some(_), Some(_)) => Err(bad_request(format!(
            "several namespaces are written {name}; use `nilas credential create --prefix`"
        ))),
        (None, _) => {
            Err(Kind::NoSuchNamespace.error(format!("the namespace {name} does not exist")))
        }
    }
}
