//! `nilas catalog adopt`: declares that no other catalog uses some tables, so that they are maintained here.

use clap::Args;
use nilas_base::Clock;
use nilas_catalog_client::{CatalogSession, Trouble};
use nilas_iceberg::catalog::{Question, TableName};
use serde_json::json;

use super::{ConnectionArguments, failure, list};
use crate::exit::{Exit, Failure, Report};
use crate::output::{escape, json_text};

#[derive(Args)]
pub(crate) struct AdoptArguments {
    /// The tables, as NAMESPACE.NAME
    #[arg(required = true, value_name = "TABLE")]
    tables: Vec<String>,
    #[command(flatten)]
    connection: ConnectionArguments,
}

impl AdoptArguments {
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        let session = CatalogSession::new(&self.connection.settings(None)?, Clock::system());
        let session = session.map_err(|error| Exit::InvalidInput.because(error))?;
        let all = list(&session).await.map_err(|it| failure(&session, "list the tables", &it))?;
        let tables: Result<Vec<_>, _> = self.tables.iter().map(|name| find(&all, name)).collect();
        for table in tables? {
            let adopted = adopt(&session, table).await;
            adopted.map_err(|it| failure(&session, &format!("adopt {table}"), &it))?;
        }
        if json {
            return Ok(json_text(&json!({"adopted": self.tables})).into());
        }
        let lines = self.tables.iter().map(|name| format!("Adopted {}.", escape(name)));
        Ok(Vec::from_iter(lines).join("\n").into())
    }
}

/// The levels of a name may contain dots, so it is compared and not split.
fn find<'a>(tables: &'a [TableName], name: &str) -> Result<&'a TableName, Failure> {
    let mut found = tables.iter().filter(|table| table.to_string() == name);
    match (found.next(), found.next()) {
        (Some(only), None) => Ok(only),
        (Some(_), Some(_)) => Err(Exit::InvalidInput
            .because(format!("several tables are written {name}; rename one of them first"))),
        (None, _) => Err(Exit::NotFound.because(format!(
            "the table {name} does not exist; write NAMESPACE.NAME, without the catalog's name"
        ))),
    }
}

async fn adopt(session: &CatalogSession, table: &TableName) -> Result<(), Trouble> {
    let path = session.routes().await?.table(table, None).path + "/nilas-adopt";
    let request =
        Question { path, query: String::new(), known_etag: None, lends_credentials: false };
    let response = session.post(&request, "{}".into()).await?;
    response.error().map_or(Ok(()), |error| Err(error.into()))
}
