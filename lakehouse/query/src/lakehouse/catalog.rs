//! Which identity a caller has at a catalog, and what a catalog's failures mean to that caller.
//! A node credential uses the configured identity. A bearer token is passed on, and never falls back to it.

use std::sync::Arc;
use std::time::Duration;

use moka::future::Cache;
use moka::policy::EvictionPolicy;
use nilas_base::Clock;
use nilas_catalog_client::{CatalogSession, CatalogSettings, ProofSource, Trouble};
use nilas_config::Config;
use nilas_iceberg::catalog::{Answer, CatalogError, Namespace, Question, Routes};

use super::name::unknown_catalog;
use crate::caller::{Caller, Credential};
use crate::error::{ErrorKind, QueryError, Result};

/// Bearer tokens whose catalog configuration and last verification are cached.
const TOKENS_MAX: u64 = 1000;
/// How long a token stays in memory after its last use.
const TOKEN_IDLE_MAX: Duration = Duration::from_secs(300);
/// The longest `Retry-After` that a request waits for. After a longer one it fails at once.
pub(super) const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
/// How often a request is sent again because the catalog asked for that. A table limits the repeats of its commits.
pub(super) const REPEATS_MAX: usize = 3;
/// With the default limit, this leaves room for the largest metadata file of the built-in catalog.
const REPAIR_MARGIN_DIVISOR: usize = 32;

/// The configured catalogs.
pub(super) struct Catalogs {
    configured: Vec<Arc<CatalogSession>>,
    /// By the catalog's index and the caller's ID.
    of_tokens: Cache<(usize, String), Arc<CatalogSession>>,
    /// The IDs of the callers whose token a catalog has accepted.
    verified: Cache<String, ()>,
}

/// One caller at one catalog.
#[derive(Clone)]
pub(super) struct Catalog {
    pub(super) session: Arc<CatalogSession>,
    pub(super) identity: Identity,
}

/// Tells callers apart. The variants keep an access key from ever being equal to a token's digest.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum Identity {
    NodeKey(String),
    Token(String),
}

impl Catalogs {
    pub(super) fn new(config: &Config, clock: &Clock) -> Result<Catalogs> {
        let open = |settings: &CatalogSettings| {
            let mut settings = settings.clone();
            // `VACUUM` must be able to load a table that has just outgrown the limit.
            settings.answer_bytes_max += settings.answer_bytes_max / REPAIR_MARGIN_DIVISOR;
            CatalogSession::new(&settings, clock.clone()).map(Arc::new).map_err(|cause| {
                let message = format!("the catalog {} cannot be used: {cause}", settings.name);
                ErrorKind::InvalidInput.error(message)
            })
        };
        Ok(Catalogs {
            configured: config.catalogs.iter().map(open).collect::<Result<_>>()?,
            of_tokens: Cache::builder()
                .max_capacity(TOKENS_MAX)
                .eviction_policy(EvictionPolicy::lru())
                .time_to_idle(TOKEN_IDLE_MAX)
                .build(),
            verified: Cache::builder()
                .max_capacity(TOKENS_MAX)
                .eviction_policy(EvictionPolicy::lru())
                .time_to_live(config.query.table_ttl.min(TOKEN_IDLE_MAX))
                .build(),
        })
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.configured.iter().map(|session| session.settings().name.clone()).collect()
    }

    /// The caller's session at the catalog called `name`. Nothing is sent.
    pub(super) async fn open(&self, caller: &Caller, name: &str) -> Result<Catalog> {
        let index = self.configured.iter().position(|session| session.settings().name == name);
        let index = index.ok_or_else(|| unknown_catalog(name, &self.names()))?;
        let (configured, id) = (&self.configured[index], caller.id.clone());
        let Credential::Bearer(token) = &caller.credential else {
            let session = Arc::clone(configured);
            return Ok(Catalog { session, identity: Identity::NodeKey(id) });
        };
        // Such a catalog would accept any text as a token.
        if matches!(configured.settings().proof, ProofSource::None) {
            return Err(ErrorKind::Unauthenticated.error(format!(
                "the catalog {name} is configured without authentication, so it cannot verify a \
                 bearer token; use one of the node's access keys"
            )));
        }
        let new = async { Arc::new(configured.with_token(token)) };
        let session = self.of_tokens.get_with((index, id.clone()), new).await;
        Ok(Catalog { session, identity: Identity::Token(id) })
    }

    pub(super) async fn verify(&self, caller: &Caller) -> Result<()> {
        if matches!(caller.credential, Credential::Node(_))
            || self.verified.get(&caller.id).await.is_some()
        {
            return Ok(());
        }
        let mut failure = ErrorKind::Unauthenticated
            .error("no catalog can verify a bearer token; use one of the node's access keys");
        for name in self.names() {
            match async { self.open(caller, &name).await?.accepts_token().await }.await {
                Ok(()) => {
                    self.verified.insert(caller.id.clone(), ()).await;
                    return Ok(());
                }
                // The token may belong to the catalog that is down.
                Err(_) if failure.kind == ErrorKind::Unavailable => {}
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }
}

impl Catalog {
    pub(super) async fn routes(&self) -> Result<Routes> {
        self.session.routes().await.map_err(|trouble| self.error("connect", trouble))
    }

    /// Sends a GET, and turns an error status into an error. `action` completes "cannot ...".
    pub(super) async fn get(&self, request: &Question, action: &str) -> Result<Answer> {
        self.checked(action, patiently(|| self.session.get(request)).await)
    }

    pub(super) fn checked(&self, action: &str, sent: Result<Answer, Trouble>) -> Result<Answer> {
        let response = sent.map_err(|trouble| self.error(action, trouble))?;
        match response.error() {
            Some(error) => Err(self.error(action, error.into())),
            None => Ok(response),
        }
    }

    pub(super) fn error(&self, action: &str, trouble: Trouble) -> QueryError {
        let is_token = matches!(self.identity, Identity::Token(_));
        let (kind, advice) = match &trouble {
            Trouble::Answered(CatalogError::Unauthorised { .. }) if is_token => {
                (ErrorKind::Unauthenticated, "")
            }
            Trouble::Answered(CatalogError::Unauthorised { .. }) => {
                (ErrorKind::Unavailable, "; check the credentials in its [[catalog]] settings")
            }
            Trouble::Answered(CatalogError::Missing { .. }) => (ErrorKind::NotFound, ""),
            Trouble::Answered(CatalogError::Refused { status, .. }) => match status {
                403 => (ErrorKind::Forbidden, ""),
                405 | 406 => (ErrorKind::Unsupported, ""),
                408 => (ErrorKind::Unavailable, ""),
                409 => (ErrorKind::Conflict, ""),
                _ => (ErrorKind::InvalidInput, ""),
            },
            Trouble::TooLong { .. } => (ErrorKind::LimitExceeded, ""),
            _ => (ErrorKind::Unavailable, ""),
        };
        let name = &self.session.settings().name;
        kind.error(format!("cannot {action} (catalog {name}): {trouble}{advice}"))
    }

    /// Some catalogs serve `/v1/config` to anybody, so a listing is requested too. A valid token may lack the right
    /// to list.
    async fn accepts_token(&self) -> Result<()> {
        let request = self.routes().await?.namespaces(&Namespace::default(), "");
        match self.get(&request, "verify the bearer token").await {
            Err(error) if error.kind != ErrorKind::Forbidden => Err(error),
            _ => Ok(()),
        }
    }
}

/// The `Retry-After` of a catalog that is throttling requests or unavailable.
pub(super) fn requested_wait(sent: &Result<Answer, Trouble>) -> Option<Duration> {
    sent.as_ref().ok().filter(|response| matches!(response.status, 429 | 503))?.retry_after
}

/// Sends a request, and sends it again after each `Retry-After`.
pub(super) async fn patiently<F>(send: impl Fn() -> F) -> Result<Answer, Trouble>
where
    F: Future<Output = Result<Answer, Trouble>>,
{
    let mut sent = send().await;
    for _ in 0..REPEATS_MAX {
        let Some(wait) = requested_wait(&sent).filter(|it| *it <= RETRY_AFTER_MAX) else { break };
        tokio::time::sleep(wait).await;
        sent = send().await;
    }
    sent
}
