//! `nilas catalog export`: lists each table with its metadata file, through the catalog's REST routes.
//! People move their tables by this list, so a table that cannot be loaded is named, and fails the command.

mod adopt;
mod dropped;
mod journal;
mod restore;
mod views;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use futures_util::{StreamExt, TryStreamExt, stream};
use nilas_base::{Clock, Secret};
use nilas_catalog_client::{
    CatalogSession, CatalogSettings, OAuth2Settings, ProofSource, RequestHeaders, Trouble,
};
use nilas_iceberg::catalog::{CatalogError, Listing, ListingLimits, TableAnswer, TableName};
use serde_json::json;

use crate::cli::examples;
use crate::exit::{Exit, Failure, Report};
use crate::output::{self, escape};
use crate::plain_http;
use crate::up::variables::variable;

const DEFAULT_ENDPOINT: &str = "http://127.0.0.1:9004";
/// For tables and for namespaces; far above what the built-in catalog holds.
const NAMES_MAX: usize = 1_000_000;
const LOADS_IN_FLIGHT_MAX: usize = 8;
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(60);
const RESPONSE_BYTES_MAX: usize = 256 << 20;

#[derive(Subcommand)]
pub(crate) enum CatalogCommand {
    /// Print each table's name and metadata file, to register them in another catalog
    ///
    /// Stop all writers first. Each table is one line, with a tab between the two. With --json,
    /// a line has `namespace`, `name` and `metadata-location`, which is exact for any name.
    /// Views follow the tables, with `view` in a third column, or as their `type`.
    #[command(verbatim_doc_comment, after_help = examples(&["catalog export", "catalog export --json > tables.jsonl"]))]
    Export(ConnectionArguments),
    /// Let maintenance work on tables that were registered, or that got a folder with files in it
    ///
    /// First drop each table from any other catalog, without a purge. Maintenance then compacts it,
    /// expires its snapshots and deletes their files. Files that it never named stay.
    #[command(verbatim_doc_comment, after_help = examples(&["catalog adopt shop.orders shop.customers"]))]
    Adopt(adopt::AdoptArguments),
    /// Restore a missing, damaged or outdated state from its newest copy
    ///
    /// The platform must be running. An intact state is left alone. The exit code is 1 if
    /// the restored state may lack commits; the warnings say which.
    #[command(verbatim_doc_comment, after_help = examples(&["catalog restore lake"]))]
    Restore(restore::RestoreArguments),
    /// List the dropped tables and views that have not been purged, with their sizes
    ///
    /// UNDROP TABLE brings one back. Maintenance purges a `recoverable` table after seven days.
    /// A `kept` one may have moved to another catalog, so it stays until you purge it.
    #[command(verbatim_doc_comment, after_help = examples(&["catalog dropped"]))]
    Dropped(ConnectionArguments),
    /// Bring dropped tables and views back as they were
    ///
    /// Namespaces come back with them. Of several with the same name, the last one does.
    /// The exit code is 1 if any stays dropped, for example because its name is taken.
    #[command(verbatim_doc_comment, after_help = examples(&["catalog undrop --since 1h", "catalog undrop 5f0c2a9be417"]))]
    Undrop(dropped::UndropArguments),
    /// Delete the files of dropped tables now
    ///
    /// This cannot be undone. Make sure that no other catalog has registered the tables.
    /// --older-than skips those that show signs of that, and then exits with 1.
    #[command(verbatim_doc_comment, after_help = examples(&["catalog purge 5f0c2a9be417", "catalog purge --older-than 7d"]))]
    Purge(dropped::PurgeArguments),
    /// Show what was expired, deleted, dropped and purged: when, why, and for which key
    ///
    /// The newest entry is first. In SQL, the same entries are in nilas_sys.journal.
    #[command(verbatim_doc_comment, after_help = examples(&["catalog journal --since 1h", "catalog journal --table shop.orders --find 0f6c.parquet"]))]
    Journal(journal::JournalArguments),
}

#[derive(Args)]
pub(crate) struct ConnectionArguments {
    /// The URL of nilas-platform [env: NILAS_PLATFORM_ENDPOINT] [default: http://127.0.0.1:9004]
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,
    /// PEM file of the CAs to trust [env: AWS_CA_BUNDLE]
    #[arg(long, value_name = "FILE")]
    ca_bundle: Option<PathBuf>,
}

impl ConnectionArguments {
    pub(crate) async fn export(self, json: bool) -> Result<Report, Failure> {
        let session = CatalogSession::new(&self.settings(None)?, Clock::system());
        let session = session.map_err(|error| Exit::InvalidInput.because(error))?;
        let tables =
            list(&session).await.map_err(|it| failure(&session, "list the tables", &it))?;
        let line = async |table: TableName| {
            let file = metadata_file(&session, &table).await;
            if let Err(Trouble::Answered(error @ CatalogError::Failed { .. })) = &file {
                output::warn(&escape(&format!("nilas: {table} is left out: {error}")));
                return Ok(None);
            }
            let file = file.map_err(|it| failure(&session, &format!("load {table}"), &it))?;
            Ok::<_, Failure>(Some(if json {
                let TableName { namespace, name } = table;
                json!({"namespace": namespace.0, "name": name, "metadata-location": file})
                    .to_string()
            } else {
                format!("{}\t{}", escape(&table.to_string()), escape(&file))
            }))
        };
        let lines = stream::iter(tables).map(&line).buffered(LOADS_IN_FLIGHT_MAX);
        let mut lines: Vec<Option<String>> = lines.try_collect().await?;
        let views = views::lines(&session, json)
            .await
            .map_err(|it| failure(&session, "list the views", &it))?;
        lines.extend(views.into_iter().map(Some));
        output::warn(
            "nilas: set the table property nilas.maintenance.enabled to false on each table that you \
             register elsewhere; maintenance here could otherwise delete files that it uses there",
        );
        let exit = Exit::failed_if(lines.contains(&None));
        Ok(Report { text: Vec::from_iter(lines.into_iter().flatten()).join("\n"), exit })
    }

    /// Without a `proof`, it is taken from the environment.
    fn settings(self, proof: Option<ProofSource>) -> Result<CatalogSettings, Failure> {
        let endpoint = self.endpoint.or_else(|| variable("NILAS_PLATFORM_ENDPOINT"));
        Ok(CatalogSettings {
            name: String::new(),
            url: private_catalog_url(endpoint.as_deref().unwrap_or(DEFAULT_ENDPOINT))?,
            proof: proof.map_or_else(credentials, Ok)?,
            ca_bundle: self.ca_bundle,
            requests_in_flight_max: LOADS_IN_FLIGHT_MAX,
            request_timeout: RESPONSE_TIME_MAX,
            answer_bytes_max: RESPONSE_BYTES_MAX,
            warehouse: None,
            prefix: None,
            headers: RequestHeaders::default(),
            vended_credentials: false,
            // Only a node's watcher reads the rest.
            include: Vec::new(),
            exclude: Vec::new(),
            poll_interval: Duration::ZERO,
            listing_interval: Duration::ZERO,
            tables_max: NAMES_MAX,
            hint_secret: None,
            proxy: None,
        })
    }
}

/// The built-in catalog's URL, from that of the platform or from itself.
pub(crate) fn catalog_url(platform: &str) -> Result<String, Failure> {
    let platform = platform.trim_end_matches('/');
    let root =
        platform.strip_suffix("/catalog").filter(|it| !it.ends_with('/')).unwrap_or(platform);
    nilas_origin::Endpoint::parse(root).map_err(|it| Exit::InvalidInput.because(it))?;
    Ok(format!("{root}/catalog"))
}

/// The same for a command that sends a secret there.
pub(crate) fn private_catalog_url(platform: &str) -> Result<String, Failure> {
    let url = catalog_url(platform)?;
    let root = nilas_origin::Endpoint::parse(url.strip_suffix("/catalog").unwrap_or(&url));
    plain_http::check(&root.map_err(|it| Exit::InvalidInput.because(it))?)?;
    Ok(url)
}

fn credentials() -> Result<ProofSource, Failure> {
    if let Some(token) = variable("NILAS_TOKEN") {
        return Ok(ProofSource::Token(Secret::new(token)));
    }
    let key = variable("AWS_ACCESS_KEY_ID").zip(variable("AWS_SECRET_ACCESS_KEY"));
    let (client_id, secret) = key.ok_or_else(|| {
        Exit::Denied.because(
            "no credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY to a key of the node, as `nilas env` does",
        )
    })?;
    Ok(key_proof(client_id, secret))
}

fn key_proof(client_id: String, secret: String) -> ProofSource {
    ProofSource::OAuth2(OAuth2Settings {
        client_id,
        client_secret: Secret::new(secret),
        scope: "catalog".to_owned(),
        server_url: None,
    })
}

async fn list(session: &CatalogSession) -> Result<Vec<TableName>, Trouble> {
    let limits = ListingLimits { tables_max: NAMES_MAX, namespaces_max: NAMES_MAX };
    let mut listing = Listing::new(session.routes().await?, limits, Box::new(|_| true));
    while let Some(request) = listing.question() {
        let response = session.get(&request).await?;
        if let Some(error) = response.error() {
            return Err(error.into());
        }
        listing.take(&response);
    }
    let listed = listing.finish();
    if !listed.unsure.is_empty() {
        return Err(CatalogError::Unusable { cause: listed.troubles.join("; ") }.into());
    }
    Ok(listed.tables.into_iter().collect())
}

async fn metadata_file(session: &CatalogSession, table: &TableName) -> Result<String, Trouble> {
    let response = session.get(&session.routes().await?.table(table, None)).await?;
    let file = match TableAnswer::read(&response, false)? {
        TableAnswer::Loaded(table) => table.metadata_location,
        TableAnswer::Unchanged => None,
    };
    file.ok_or_else(|| CatalogError::Unusable { cause: "it has no metadata file".into() }.into())
}

fn failure(session: &CatalogSession, action: &str, trouble: &Trouble) -> Failure {
    let (exit, hint) = match trouble {
        Trouble::Unreachable { .. } | Trouble::Slow { .. } => {
            (Exit::Unreachable, "; check --endpoint and that nilas-platform is running")
        }
        Trouble::Proof { .. } | Trouble::Answered(CatalogError::Unauthorised { .. }) => {
            (Exit::Denied, "; check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
        }
        _ => (Exit::Failed, ""),
    };
    exit.because(format!("cannot {action} at {}: {trouble}{hint}", session.settings().url))
}
