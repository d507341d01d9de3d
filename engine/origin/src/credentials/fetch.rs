//! Gets one key by a plan: from its source first, then through each of its roles.
//! Nothing is cached here, so no failure outlives its request; `renewal` keeps the key.

use std::error::Error;

use nilas_base::{Clock, UnixMillis};
use reqsign_aws_v4::{Credential, ECSCredentialProvider, IMDSv2CredentialProvider};
use reqsign_core::time::Timestamp;
use reqsign_core::{Context, ProvideCredential};
use serde::Deserialize;

use super::chain::{NO_SOURCE_HINT, Plan, Source};
use super::environment::read_token;
use super::process;
use crate::SigningKey;

/// Characters of another program's message that an error quotes.
const EXCERPT_CHARS_MAX: usize = 400;
/// How long an expired key from instance metadata is used before it is fetched again. During an
/// outage of its own, EC2 serves the old key and AWS keeps accepting it ("static stability").
const INSTANCE_EXTENSION_MS: u64 = 120_000;

/// A key, and its expiry if it has one.
pub(super) struct Issued {
    pub(super) key: SigningKey,
    pub(super) expires: Option<UnixMillis>,
}

/// Sends the requests of a plan.
pub(super) struct Fetcher {
    /// Reaches instance metadata and the container endpoint.
    pub(super) metadata: Context,
    pub(super) sts: Context,
    pub(super) clock: Clock,
}

impl Fetcher {
    pub(super) async fn fetch(&self, plan: &Plan) -> Result<Issued, String> {
        let mut issued = self.check(self.source_key(plan).await?)?;
        for role in &plan.roles {
            issued = self.check(plan.sts.assume_role(&self.sts, role, issued.key).await?)?;
        }
        Ok(issued)
    }

    async fn source_key(&self, plan: &Plan) -> Result<Issued, String> {
        match &plan.source {
            Source::Keys(key) => Ok(Issued { key: key.clone(), expires: None }),
            Source::Process { command } => process::run(command).await,
            Source::Sso(sso) => sso.fetch(&self.sts, self.clock.wall()).await,
            Source::WebIdentity { role, token_file } => {
                let token = read_token(token_file).await?;
                plan.sts.assume_role_with_web_identity(&self.sts, role, &token).await
            }
            Source::Container { url, token, token_file } => {
                let provider = ECSCredentialProvider::new().with_endpoint(url);
                let provider = match (token_file, token) {
                    (Some(path), _) => provider.with_auth_token(read_token(path).await?),
                    (None, Some(token)) => provider.with_auth_token(token),
                    (None, None) => provider,
                };
                self.provided(provider).await
            }
            Source::Instance { url } => {
                // Use a new provider each time, because a provider would cache a rejected session
                // token for six hours.
                let result =
                    self.provided(IMDSv2CredentialProvider::new().with_endpoint(url)).await;
                let mut issued = result.map_err(|cause| match plan.roles.is_empty() {
                    true => format!("{cause}; {NO_SOURCE_HINT}"),
                    false => cause,
                })?;
                let now = self.clock.wall();
                if issued.expires.is_some_and(|expires| expires <= now) {
                    issued.expires = Some(UnixMillis(now.0 + INSTANCE_EXTENSION_MS));
                }
                Ok(issued)
            }
        }
    }

    async fn provided(
        &self,
        provider: impl ProvideCredential<Credential = Credential>,
    ) -> Result<Issued, String> {
        let credential = provider.provide_credential(&self.metadata).await.map_err(describe)?;
        let credential = credential.ok_or("it returned no credentials")?;
        let key = SigningKey {
            access_key: credential.access_key_id,
            secret_key: credential.secret_access_key,
            session_token: credential.session_token.filter(|token| !token.is_empty()),
        };
        Ok(Issued { key, expires: credential.expires_in.map(unix_millis) })
    }

    /// Refuses a key that cannot sign, so that it does not replace one that can.
    fn check(&self, issued: Issued) -> Result<Issued, String> {
        let SigningKey { access_key, secret_key, session_token } = &issued.key;
        let fits_header = |text: &String| text.bytes().all(|byte| matches!(byte, b' '..=b'~'));
        if access_key.is_empty() || secret_key.is_empty() {
            return Err("the access key or the secret key is empty".to_owned());
        }
        if !fits_header(access_key) || !session_token.iter().all(fits_header) {
            return Err(
                "the access key or the session token has a line break or is not ASCII".into()
            );
        }
        match issued.expires.filter(|expires| *expires <= self.clock.wall()) {
            Some(expires) => Err(format!(
                "the new key already expired at {}; check the source and this machine's clock",
                String::from_utf8_lossy(&nilas_net::date::iso_date(expires))
            )),
            None => Ok(issued),
        }
    }
}

/// A key as STS and `credential_process` write it.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct KeyDocument {
    /// Only from `credential_process`.
    pub(super) version: Option<u32>,
    access_key_id: String,
    secret_access_key: String,
    session_token: Option<String>,
    expiration: Option<String>,
}

impl KeyDocument {
    pub(super) fn issued(self) -> Result<Issued, String> {
        let expires = self.expiration.filter(|text| !text.is_empty()).map(|text| text.parse());
        let expires = expires.transpose().map_err(|_| "Expiration is not an RFC 3339 time")?;
        let key = SigningKey {
            access_key: self.access_key_id,
            secret_key: self.secret_access_key,
            session_token: self.session_token.filter(|token| !token.is_empty()),
        };
        Ok(Issued { key, expires: expires.map(unix_millis) })
    }
}

pub(super) fn unix_millis(time: Timestamp) -> UnixMillis {
    let seconds = u64::try_from(time.as_second()).unwrap_or(0);
    UnixMillis(seconds * 1000 + u64::try_from(time.subsec_nanosecond() / 1_000_000).unwrap_or(0))
}

/// A library error with its cause, which `Display` leaves out.
pub(super) fn describe(error: reqsign_core::Error) -> String {
    match error.source() {
        Some(cause) => excerpt(&format!("{error}: {cause}")),
        None => excerpt(&error.to_string()),
    }
}

/// The start of another program's message, on one line.
pub(super) fn excerpt(text: &str) -> String {
    let printable = |it: char| if it.is_control() { ' ' } else { it };
    text.trim().chars().take(EXCERPT_CHARS_MAX).map(printable).collect()
}
