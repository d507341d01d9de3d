//! `nilas catalog restore`: has the platform replace a lost state with its newest copy.
//! `nilas env` waits for a working catalog, so this command can read the address and key from the directory itself.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueHint};
use nilas_base::Clock;
use nilas_catalog_client::{CatalogSession, Trouble};
use nilas_iceberg::catalog::{CatalogError, Question};
use serde::{Deserialize, Serialize};

use super::{ConnectionArguments, failure, key_proof};
use crate::exit::{Exit, Failure, Report};
use crate::output::{self, escape, json_text};

/// The platform lists a folder of every table.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(600);

#[derive(Args)]
pub(crate) struct RestoreArguments {
    /// The directory of a `nilas up` that waits for its catalog, instead of --endpoint
    #[arg(conflicts_with = "endpoint", value_hint = ValueHint::DirPath)]
    directory: Option<PathBuf>,
    #[command(flatten)]
    connection: ConnectionArguments,
}

#[derive(Deserialize, Serialize)]
struct Outcome {
    restored: bool,
    tables: usize,
    warnings: Vec<String>,
}

impl RestoreArguments {
    pub(crate) async fn run(mut self, json: bool) -> Result<Report, Failure> {
        let mut proof = None;
        if let Some(directory) = &self.directory {
            let (url, key) = crate::up::running::wait_for_platform(directory).await?;
            self.connection.endpoint = Some(url);
            proof = Some(key_proof(key.access_key, key.secret_key));
        }
        let mut settings = self.connection.settings(proof)?;
        settings.request_timeout = RESPONSE_TIME_MAX;
        let session = CatalogSession::new(&settings, Clock::system());
        let session = session.map_err(|error| Exit::InvalidInput.because(error))?;
        let outcome =
            restore(&session).await.map_err(|it| failure(&session, "restore the state", &it))?;
        for warning in &outcome.warnings {
            output::warn(&format!("nilas: {}", escape(warning)));
        }
        let text = match (json, outcome.restored) {
            (true, _) => json_text(&outcome),
            (false, true) => format!("Restored the catalog's state. Tables: {}.", outcome.tables),
            (false, false) => "The catalog's state is intact; nothing was changed.".to_owned(),
        };
        Ok(Report { text, exit: Exit::failed_if(!outcome.warnings.is_empty()) })
    }
}

async fn restore(session: &CatalogSession) -> Result<Outcome, Trouble> {
    let path = "/v1/nilas/restore".to_owned();
    let request =
        Question { path, query: String::new(), known_etag: None, lends_credentials: false };
    let response = session.post(&request, "{}".into()).await?;
    if let Some(error) = response.error() {
        return Err(error.into());
    }
    let outcome = serde_json::from_slice(&response.body);
    outcome.map_err(|error| CatalogError::Unusable { cause: error.to_string() }.into())
}
