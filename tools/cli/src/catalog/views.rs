//! The views in the output of `nilas catalog export`.
//! Their lines are marked, since another catalog registers them through another route than tables.

use nilas_catalog_client::{CatalogSession, Trouble};
use nilas_iceberg::catalog::{CatalogError, Question};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::output::escape;

#[derive(Deserialize)]
struct Listing {
    views: Vec<View>,
}

#[derive(Deserialize, Serialize)]
#[serde(tag = "type", rename = "view", rename_all = "kebab-case")]
struct View {
    namespace: Vec<String>,
    name: String,
    metadata_location: String,
}

pub(super) async fn lines(session: &CatalogSession, json: bool) -> Result<Vec<String>, Trouble> {
    let path = "/v1/nilas/views".to_owned();
    let request =
        Question { path, query: String::new(), known_etag: None, lends_credentials: false };
    let response = session.get(&request).await?;
    if let Some(error) = response.error() {
        return Err(error.into());
    }
    let Listing { views } = serde_json::from_slice(&response.body)
        .map_err(|error| CatalogError::Unusable { cause: error.to_string() })?;
    let line = |view: &View| {
        if json {
            return json!(view).to_string();
        }
        let name = format!("{}.{}", view.namespace.join("."), view.name);
        format!("{}\t{}\tview", escape(&name), escape(&view.metadata_location))
    };
    Ok(views.iter().map(line).collect())
}
