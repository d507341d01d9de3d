//! Brings a dropped table back, which only the built-in catalog can do.
//! The catalog sees its configured identity, so the caller's own key is checked here against the table's location.

use nilas_iceberg::catalog::Question;
use serde::Deserialize;
use serde_json::json;

use super::change::{encode, succeeded};
use super::grant::check_mode;
use super::journal::naming;
use super::{Access, Lakehouse, TableName};
use crate::caller::Caller;
use crate::error::{ErrorKind, Result};

#[derive(Deserialize)]
struct Listing {
    /// Oldest first.
    dropped: Vec<Dropped>,
}

#[derive(Deserialize)]
struct Dropped {
    id: String,
    namespace: Vec<String>,
    name: String,
    location: String,
}

impl Lakehouse {
    /// Restores the last table that was dropped under this name. A name that is taken is a `Conflict`.
    pub(crate) async fn undrop_table(&self, caller: &Caller, name: &TableName) -> Result<()> {
        check_mode(caller, Access::Admin)?;
        let catalog = self.catalogs.open(caller, &name.catalog).await?;
        let action = format!("bring back the table {name}");
        let listing = match catalog.get(&request("", "sizes=false"), &action).await {
            Ok(response) => serde_json::from_slice::<Listing>(&response.body).ok(),
            Err(error) if matches!(error.kind, ErrorKind::NotFound | ErrorKind::InvalidInput) => {
                None
            }
            Err(error) => return Err(error),
        };
        let Some(Listing { dropped }) = listing else {
            return Err(ErrorKind::Unsupported.error(format!(
                "UNDROP TABLE needs the built-in catalog; register the table's last metadata file in {} instead",
                name.catalog
            )));
        };
        let found =
            dropped.iter().rfind(|it| it.namespace == name.namespace && it.name == name.table);
        let Some(table) = found else {
            return Err(ErrorKind::NotFound.error(format!(
                "no dropped table is named {name}; `nilas catalog dropped` lists those that remain"
            )));
        };
        self.authoriser.check_location(caller, name, &table.location)?;
        let body = encode(&json!({"id": table.id}));
        let sent =
            self.change(&catalog, name, request("/restore", &naming(caller)), Some(body)).await?;
        succeeded(&catalog, &action, sent).map(drop)
    }
}

fn request(action: &str, query: &str) -> Question {
    let (path, query) = (format!("/v1/nilas/dropped{action}"), query.to_owned());
    Question { path, query, known_etag: None, lends_credentials: false }
}
