//! The built-in catalog's journal of what is expired, deleted and dropped: reading it, and adding deleted files.
//! The catalog sees its configured identity, so requests name the caller, and the caller's rights are checked here.

use nilas_iceberg::catalog::Question;
use nilas_iceberg::maintenance::CALLER_PARAMETER;
use nilas_service::access::{Mode, SYSTEM_NAMESPACE};
use serde::Deserialize;
use serde_json::json;

use super::catalog::patiently;
use super::change::{encode, identifier, succeeded};
use super::grant::check_mode;
use super::{Access, Lakehouse, Table, TableName};
use crate::caller::{Caller, Credential};
use crate::error::{ErrorKind, Result};

/// Well within the catalog's limit for a request.
const FILES_PER_REQUEST_MAX: usize = 5000;

/// A snapshot, a file, a table or a view, and what was done with it.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct JournalEntry {
    pub time_ms: i64,
    pub action: String,
    pub namespace: Vec<String>,
    pub name: String,
    pub location: String,
    pub object: String,
    pub bytes: Option<i64>,
    pub reason: String,
    pub key: String,
    pub through: Option<String>,
}

/// Newest first.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct JournalPage {
    pub entries: Vec<JournalEntry>,
    pub next_page_token: Option<String>,
}

impl TableName {
    /// Whether this is `nilas_sys.journal`, which no catalog stores.
    pub(crate) fn is_journal(&self) -> bool {
        self.namespace == [SYSTEM_NAMESPACE] && self.table == "journal"
    }
}

impl Lakehouse {
    /// The entries of the tables that the caller could drop. The first page has an empty `token`.
    pub(crate) async fn journal_page(
        &self,
        caller: &Caller,
        catalog: &str,
        token: &str,
    ) -> Result<JournalPage> {
        check_mode(caller, Access::Admin).map_err(|error| {
            error.kind.error("the journal needs an access key with the mode admin")
        })?;
        let query = if token.is_empty() { String::new() } else { parameter("page-token", token) };
        let session = self.catalogs.open(caller, catalog).await?;
        let page = match session.get(&request(query), "read the journal").await {
            Ok(response) => serde_json::from_slice::<JournalPage>(&response.body).ok(),
            Err(error) if matches!(error.kind, ErrorKind::NotFound | ErrorKind::InvalidInput) => {
                None
            }
            Err(error) => return Err(error),
        };
        let mut page = page.ok_or_else(|| {
            ErrorKind::Unsupported
                .error(format!("only the built-in catalog has a journal, and {catalog} has none"))
        })?;
        page.entries.retain(|it| self.authoriser.allows(caller, &it.location, Mode::Admin));
        Ok(page)
    }

    /// Records files, with their sizes where known, before they are deleted. Other catalogs keep no record.
    pub(crate) async fn record_deletion(
        &self,
        caller: &Caller,
        table: &Table,
        files: &[(String, Option<u64>)],
        reason: &str,
    ) -> Result<()> {
        if !table.is_in_built_in_catalog() {
            return Ok(());
        }
        self.check_writable(caller, table)?;
        let catalog = self.catalogs.open(caller, &table.name.catalog).await?;
        let request = request(naming(caller));
        for files in files.chunks(FILES_PER_REQUEST_MAX) {
            let body = encode(&json!({
                "identifier": identifier(&table.name),
                "location": table.metadata.location(),
                "reason": reason,
                "files": files,
            }));
            let sent = patiently(|| catalog.session.post(&request, body.clone())).await;
            succeeded(&catalog, "record the deletion of files", sent)?;
        }
        Ok(())
    }
}

/// The query string that tells the built-in catalog who has asked. A bearer token shows that by itself.
pub(super) fn naming(caller: &Caller) -> String {
    match &caller.credential {
        Credential::Node(key) => {
            parameter(CALLER_PARAMETER, key.subject().unwrap_or(&key.access_key))
        }
        Credential::Bearer(_) => String::new(),
    }
}

fn parameter(name: &str, value: &str) -> String {
    let mut text = format!("{name}=");
    text.extend(value.bytes().map(|byte| format!("%{byte:02X}")));
    text
}

fn request(query: String) -> Question {
    let path = "/v1/nilas/journal".to_owned();
    Question { path, query, known_etag: None, lends_credentials: false }
}
