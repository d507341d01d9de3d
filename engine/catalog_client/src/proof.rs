//! Authenticates catalog requests with a fixed token, a token file, an OAuth2 token that is renewed
//! before it expires, or a SigV4 signature. Rejected credentials are replaced once, if possible.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Method};
use nilas_base::{Clock, Monotonic, Secret};
use nilas_iceberg::catalog::{Answer, token_answer, token_form};
use nilas_origin::{Connector, Credentials, SigningKey};

use super::client::Root;
use super::counts::RequestCounts;
use super::settings::{CatalogSettings, OAuth2Settings, ProofSource, SigV4Settings};
use super::sigv4;
use super::transport::{Call, Transport};
use super::trouble::{NO_CREDENTIALS, Trouble};

/// The lifetime assumed for a token without `expires_in`, as in Iceberg's clients.
const TOKEN_LIFE_ASSUMED: Duration = Duration::from_secs(3600);
/// How long before its expiry a token is renewed, capped at a quarter of its lifetime.
const RENEWAL_BEFORE_END: Duration = Duration::from_secs(60);

/// An authentication method and its cached credentials.
pub(super) enum Proof {
    None,
    Fixed(Secret),
    File(TokenFile),
    OAuth2(Box<Tokens>),
    SigV4 { settings: SigV4Settings, credentials: Credentials, clock: Clock },
}

/// The token or key that a call was sent with.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum SentCredentials {
    Nothing,
    Token(Secret),
    Key(Arc<SigningKey>),
}

impl SentCredentials {
    fn is_token(&self, token: &Secret) -> bool {
        matches!(self, SentCredentials::Token(sent) if sent == token)
    }

    /// Whether the response rejects these credentials as expired or invalid.
    pub(super) fn is_rejected_by(&self, response: &Answer) -> bool {
        matches!(response.status, 401 | 419)
            || (matches!(self, SentCredentials::Key(_)) && sigv4::is_token_error(response))
    }
}

impl Proof {
    pub(super) fn new(
        catalog: &CatalogSettings,
        root: &Root,
        connector: Connector,
        clock: &Clock,
    ) -> Result<Proof, String> {
        Ok(match &catalog.proof {
            ProofSource::None => Proof::None,
            ProofSource::Token(token) => Proof::Fixed(token.clone()),
            ProofSource::TokenFile(path) => Proof::File(TokenFile::new(path.clone())),
            ProofSource::OAuth2(settings) => Proof::OAuth2(Box::new(Tokens::new(
                settings.clone(),
                catalog,
                root,
                clock.clone(),
            )?)),
            ProofSource::SigV4(settings) => {
                let credentials = Credentials::new(
                    &settings.credentials,
                    &settings.region,
                    connector,
                    clock.clone(),
                );
                Proof::SigV4 { settings: settings.clone(), credentials, clock: clock.clone() }
            }
        })
    }

    /// Adds credentials to a call, and returns the ones that it used.
    pub(super) async fn authenticate(
        &self,
        call: &mut Call,
        transport: &Transport,
        counts: &RequestCounts,
    ) -> Result<SentCredentials, Trouble> {
        let token = match self {
            Proof::None => return Ok(SentCredentials::Nothing),
            Proof::Fixed(token) => token.clone(),
            Proof::File(file) => file.token(false)?,
            Proof::OAuth2(tokens) => tokens.token(transport, counts).await?,
            Proof::SigV4 { settings, credentials, clock } => {
                let key = credentials.key().await.map_err(|cause| Trouble::Proof { cause })?;
                let Some(key) = key else { return Ok(SentCredentials::Nothing) };
                let scope = (settings.region.as_str(), settings.service.as_str());
                sigv4::sign(call, &key, scope, clock.wall())?;
                return Ok(SentCredentials::Key(key));
            }
        };
        call.set(AUTHORIZATION, &format!("Bearer {}", token.expose()))?;
        Ok(SentCredentials::Token(token))
    }

    /// Handles a rejection of credentials by the catalog. Returns true if a retry may use different ones.
    pub(super) async fn note_rejection(&self, used: &SentCredentials) -> bool {
        match self {
            Proof::None | Proof::Fixed(_) => false,
            Proof::SigV4 { credentials, .. } => {
                matches!(used, SentCredentials::Key(key) if credentials.replace(key).await.is_some())
            }
            Proof::File(file) => file.token(true).is_ok_and(|token| !used.is_token(&token)),
            Proof::OAuth2(tokens) => {
                tokens.forget(used).await;
                true
            }
        }
    }
}

/// A token in a file that may change.
pub(super) struct TokenFile {
    path: PathBuf,
    cached: Mutex<Option<(Option<FileVersion>, Secret)>>,
}

/// A file's inode, length and modification time. The inode reveals a file that was replaced.
type FileVersion = (u64, u64, SystemTime);

impl TokenFile {
    pub(super) fn new(path: PathBuf) -> TokenFile {
        TokenFile { path, cached: Mutex::default() }
    }

    /// Returns the current token, or the last one if the file is unreadable, as it may be during a replacement.
    pub(super) fn token(&self, is_rejected: bool) -> Result<Secret, Trouble> {
        let now = file_version(&self.path);
        let mut cached = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((seen, token)) = &*cached
            && *seen == now
            && !is_rejected
        {
            return Ok(token.clone());
        }
        match (read_token(&self.path), &*cached) {
            (Ok(token), _) => {
                *cached = Some((now, token.clone()));
                Ok(token)
            }
            (Err(_), Some((_, token))) => Ok(token.clone()),
            (Err(cause), None) => Err(Trouble::Proof { cause }),
        }
    }
}

fn file_version(path: &Path) -> Option<FileVersion> {
    use std::os::unix::fs::MetadataExt;
    let metadata = std::fs::metadata(path).ok()?;
    Some((metadata.ino(), metadata.len(), metadata.modified().ok()?))
}

fn read_token(path: &Path) -> Result<Secret, String> {
    let describe = |cause: String| format!("cannot use the token file {}: {cause}", path.display());
    let text = nilas_base::read_secret_text(path).map_err(|error| describe(error.to_string()))?;
    match text.trim() {
        "" => Err(describe("it is empty".to_owned())),
        token => Ok(Secret::new(token)),
    }
}

/// Obtains and caches tokens with the OAuth2 client credentials grant.
pub(super) struct Tokens {
    /// The catalog's name, for the log.
    catalog: String,
    settings: OAuth2Settings,
    server: Root,
    headers: HeaderMap,
    clock: Clock,
    /// Locked during a token request, so that concurrent callers share one request.
    cached: tokio::sync::Mutex<Option<CachedToken>>,
}

struct CachedToken {
    token: Secret,
    renewed_at: Monotonic,
    /// The token's expiry, if the server stated it.
    ends_at: Option<Monotonic>,
    /// Whether a failure to renew it was logged. Every request retries, so only the first one is.
    has_warned: bool,
}

impl Tokens {
    fn new(
        settings: OAuth2Settings,
        catalog: &CatalogSettings,
        root: &Root,
        clock: Clock,
    ) -> Result<Tokens, String> {
        let (mut headers, catalog) = (catalog.headers.to_map(), catalog.name.clone());
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded"));
        let server = match &settings.server_url {
            Some(url) => Root::parse(url)?,
            None => root.below("/v1/oauth/tokens"),
        };
        Ok(Tokens {
            catalog,
            settings,
            server,
            headers,
            clock,
            cached: tokio::sync::Mutex::default(),
        })
    }

    async fn token(
        &self,
        transport: &Transport,
        counts: &RequestCounts,
    ) -> Result<Secret, Trouble> {
        let mut cached = self.cached.lock().await;
        let now = self.clock.now();
        if let Some(known) = cached.as_ref().filter(|known| now < known.renewed_at) {
            return Ok(known.token.clone());
        }
        match self.request_token(transport, counts).await {
            Ok(new) => Ok(cached.insert(new).token.clone()),
            Err(trouble) => match &mut *cached {
                Some(known) if known.ends_at.is_none_or(|end| now < end) => {
                    if !std::mem::replace(&mut known.has_warned, true) {
                        self.warn_of_renewal(&trouble);
                    }
                    Ok(known.token.clone())
                }
                _ => Err(trouble),
            },
        }
    }

    fn warn_of_renewal(&self, trouble: &Trouble) {
        let cause = match trouble {
            Trouble::Proof { cause } => cause.clone(),
            other => format!("the OAuth2 token request to {} failed: {other}", self.server),
        };
        tracing::warn!(
            catalog = self.catalog,
            "{NO_CREDENTIALS}: {cause}; the node retries, and uses the current token until it \
             expires. Check the token server and the catalog.oauth2_* settings."
        );
    }

    async fn request_token(
        &self,
        transport: &Transport,
        counts: &RequestCounts,
    ) -> Result<CachedToken, Trouble> {
        let OAuth2Settings { client_id, client_secret, scope, .. } = &self.settings;
        let client_id = Some(client_id.as_str()).filter(|id| !id.is_empty());
        let form = token_form(client_id, client_secret.expose(), scope);
        let call = Call {
            method: Method::POST,
            endpoint: self.server.endpoint.clone(),
            target: self.server.target("", ""),
            headers: self.headers.clone(),
            body: Bytes::from(form),
        };
        counts.token_requests.fetch_add(1, Ordering::Relaxed);
        let requested_at = self.clock.now();
        let response = transport.send(&call).await?;
        let token = token_answer(&response).map_err(|error| Trouble::Proof {
            cause: format!("the OAuth2 token request to {} failed: {error}", self.server),
        })?;
        let life = token.expires_in.unwrap_or(TOKEN_LIFE_ASSUMED);
        let renewed_at = requested_at.after(life - RENEWAL_BEFORE_END.min(life / 4));
        let ends_at = token.expires_in.map(|life| requested_at.after(life));
        Ok(CachedToken { token: Secret::new(token.text), renewed_at, ends_at, has_warned: false })
    }

    /// Discards a rejected token, unless it has already been replaced.
    async fn forget(&self, used: &SentCredentials) {
        let mut cached = self.cached.lock().await;
        if cached.as_ref().is_some_and(|known| used.is_token(&known.token)) {
            *cached = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_file_with_unchanged_metadata_is_reread_after_a_rejection() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("token");
        std::fs::write(&path, "one").expect("the folder can be written");
        let modified = std::fs::metadata(&path).and_then(|it| it.modified()).expect("it is there");
        let file = TokenFile::new(path.clone());
        let token = |is_rejected| file.token(is_rejected).expect("it is there").expose().to_owned();
        assert_eq!(token(false), "one");
        let handle = std::fs::OpenOptions::new().write(true).open(&path).expect("it is ours");
        std::io::Write::write_all(&mut &handle, b"two").expect("it is ours");
        handle.set_modified(modified).expect("it is ours");
        assert_eq!(token(false), "one", "nothing shows that it has changed");
        assert_eq!(token(true), "two");
        std::fs::remove_file(&path).expect("it is ours");
        assert_eq!(token(false), "two", "while it is being replaced, the last one is good");
    }
}
