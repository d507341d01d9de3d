//! A catalog client for programs other than the node, such as the query process. It sends requests as the
//! configured identity or with a caller's token, and leaves the responses to its user.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use nilas_base::{Clock, Monotonic, Secret};
use nilas_iceberg::catalog::{Answer, Question, Routes};

use super::client::Client;
use super::settings::{CatalogSettings, ProofSource};
use super::trouble::Trouble;

/// How long the response of `/v1/config` is used. A warehouse that is created again can get another prefix.
const ROUTES_TTL: Duration = Duration::from_secs(300);

/// One identity at one catalog.
pub struct CatalogSession {
    settings: CatalogSettings,
    client: Client,
    routes: Mutex<Option<(Routes, Monotonic)>>,
    clock: Clock,
}

impl CatalogSession {
    /// A session of the configured identity, which asks for no vended credentials. Nothing is sent yet.
    /// The error says which setting is wrong.
    pub fn new(settings: &CatalogSettings, clock: Clock) -> Result<CatalogSession, String> {
        let settings = CatalogSettings { vended_credentials: false, ..settings.clone() };
        let client = Client::new(&settings, Arc::default(), clock.clone())?;
        Ok(CatalogSession { settings, client, routes: Mutex::default(), clock })
    }

    /// A session of the owner of `token`, which asks for vended credentials. Of the configured headers it sends only
    /// those that select a tenant, because any other may be a credential.
    pub fn with_token(&self, token: &Secret) -> CatalogSession {
        let settings = CatalogSettings {
            headers: self.settings.headers.tenant_only(),
            proof: ProofSource::Token(token.clone()),
            ..self.settings.clone()
        };
        let client = self.client.with_token(token.clone());
        CatalogSession { settings, client, routes: Mutex::default(), clock: self.clock.clone() }
    }

    pub fn settings(&self) -> &CatalogSettings {
        &self.settings
    }

    /// The catalog's paths for this identity.
    pub async fn routes(&self) -> Result<Routes, Trouble> {
        let now = self.clock.now();
        let cached = self.routes.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some((routes, _)) = cached.filter(|(_, loaded)| now.since(*loaded) < ROUTES_TTL) {
            return Ok(routes);
        }
        let routes = self.client.routes(&self.settings).await?;
        *self.routes.lock().unwrap_or_else(PoisonError::into_inner) = Some((routes.clone(), now));
        Ok(routes)
    }

    /// Sends a GET.
    pub async fn get(&self, request: &Question) -> Result<Answer, Trouble> {
        self.client.ask(request).await
    }

    /// Sends a GET whose response may be `age_max` old.
    pub async fn poll(&self, request: &Question, age_max: Duration) -> Result<Answer, Trouble> {
        self.client.poll(request, age_max).await
    }

    /// Sends JSON. It is repeated only if the catalog rejected the credentials, and so did not apply it.
    pub async fn post(&self, request: &Question, body: Bytes) -> Result<Answer, Trouble> {
        self.client.post(request, body).await
    }

    /// Sends JSON about one table, with the `token` from that table's configuration in place of the session's own.
    /// A session that signs its requests ignores it.
    pub async fn post_for_table(
        &self,
        request: &Question,
        body: Bytes,
        token: Option<&Secret>,
    ) -> Result<Answer, Trouble> {
        match token.filter(|_| !matches!(self.settings.proof, ProofSource::SigV4(_))) {
            Some(token) => self.client.with_table_token(token.clone()).post(request, body).await,
            None => self.client.post(request, body).await,
        }
    }

    /// Sends a DELETE, which is repeated like a POST.
    pub async fn delete(&self, request: &Question) -> Result<Answer, Trouble> {
        self.client.delete(request).await
    }
}
