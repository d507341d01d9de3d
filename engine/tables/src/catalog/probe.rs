//! Whether a catalog is reachable and accepts the configured credentials. Uses the watcher's client.

use std::sync::Arc;

use nilas_base::Clock;
use nilas_catalog_client::{CatalogSettings, ProofSource};
use nilas_iceberg::catalog::{CatalogError, Namespace, Question, Routes};
use nilas_shards::{Finding, Severity};

use super::client::Client;
use super::discovery;
use super::trouble::Trouble;

/// Requests with which a catalog that refuses to list namespaces is probed instead.
const DIRECT_REQUESTS_MAX: usize = 16;

/// Reads the catalog's configuration and its first page of namespaces or, if that fails, what `include` names.
pub async fn probe(settings: &CatalogSettings) -> Result<(), Finding> {
    let finding = |cause: String, cure: &str| Finding {
        cause: format!("Catalog {:?} at {}: {cause}.", settings.name, settings.url),
        consequence: "Its tables are not watched, warmed or prefetched.".to_owned(),
        cure: cure.to_owned(),
        severity: Severity::Fatal,
    };
    let client = Client::new(settings, Arc::default(), Clock::system())
        .map_err(|cause| finding(cause, "Correct its [[catalog]] section."))?;
    let listed = async {
        let routes = client.routes(settings).await?;
        // Some catalogs serve /v1/config without authentication.
        let response = client.ask(&routes.namespaces(&Namespace::default(), "")).await?;
        let Some(error) = response.error() else { return Ok(()) };
        for request in direct_requests(settings, &routes).ok_or(error)? {
            client.ask(&request).await?.error().map_or(Ok(()), Err)?;
        }
        Ok::<(), Trouble>(())
    };
    listed.await.map_err(|trouble| match trouble {
        // A token request fails first, and would put the blame on the credentials.
        Trouble::Proof { .. } | Trouble::Answered(_) if settings.url.ends_with("/v1") => {
            finding(trouble.to_string(), "Remove /v1 from the end of catalog.url; Nilas adds it.")
        }
        _ => finding(trouble.to_string(), cure(&trouble, &settings.proof)),
    })
}

/// What the watcher requests if it cannot list namespaces; `None` if it depends on that list.
fn direct_requests(settings: &CatalogSettings, routes: &Routes) -> Option<Vec<Question>> {
    let (scopes, tables) = (discovery::scopes(settings), discovery::named_tables(settings));
    let listings = scopes.iter().map(|scope| routes.tables(scope, ""));
    let loads = tables.iter().map(|table| routes.table(table, None));
    let requests: Vec<Question> = listings.chain(loads).take(DIRECT_REQUESTS_MAX).collect();
    (!requests.is_empty() && !scopes.contains(&Namespace::default())).then_some(requests)
}

fn cure(trouble: &Trouble, proof: &ProofSource) -> &'static str {
    use CatalogError::{Busy, Failed, Refused, Unauthorised};
    match trouble {
        Trouble::Proof { .. }
        | Trouble::Answered(Unauthorised { .. } | Refused { status: 403, .. }) => login_cure(proof),
        Trouble::Answered(Busy { .. } | Failed { .. }) => "Check the catalog server's log.",
        Trouble::Answered(_) => {
            "Check catalog.url (without /v1), warehouse, prefix, headers and include."
        }
        Trouble::TooLong { .. } => "Raise catalog.answer_bytes_max.",
        Trouble::Unreachable { .. } | Trouble::Slow { .. } | Trouble::Broken { .. } => {
            "Check catalog.url and the network; for a private CA, set catalog.ca_bundle."
        }
    }
}

/// What to do about missing or rejected credentials.
pub(super) fn login_cure(proof: &ProofSource) -> &'static str {
    match proof {
        ProofSource::None => "Configure credentials; see `nilas config explain catalog.auth`.",
        ProofSource::Token(_) => {
            "Set catalog.token to a valid token that may list namespaces, or name the tables in catalog.include."
        }
        ProofSource::TokenFile(_) => "Write a valid token to catalog.token_file.",
        ProofSource::OAuth2(_) => {
            "Check catalog.oauth2_client_id, oauth2_client_secret, oauth2_scope and oauth2_server_url."
        }
        ProofSource::SigV4(_) => "Check catalog.access_key, secret_key, region and signing_name.",
    }
}
