//! The node's own AWS credentials: given in the configuration, loaded from one source of AWS's
//! default chain, or none. `chain` selects the source, `fetch` gets a key from it, and `renewal`
//! keeps that key current. `Debug` never shows a secret.

mod address;
mod chain;
mod environment;
mod fetch;
mod ini;
mod process;
mod profiles;
mod renewal;
mod send;
mod sso;
mod sts;

use std::sync::{Arc, RwLock};

use nilas_base::{Clock, UnixMillis};
use reqsign_core::Context;

pub use self::address::ProfileAddress;
use self::chain::Chain;
use self::environment::Environment;
use self::fetch::Fetcher;
use self::renewal::Renewal;
pub(super) use self::send::CredentialSend;
use super::CredentialSource;
use super::s3_relay::{Connector, DEFAULT_REGION};
use super::signer::SigningKey;

/// Provides the current signing key.
#[derive(Debug)]
pub enum Credentials {
    /// A key from the configuration; a reload can replace it.
    Fixed(RwLock<Arc<SigningKey>>),
    /// Temporary keys that are renewed before they expire.
    Renewed(Renewal),
    /// Requests are not signed.
    Anonymous,
}

impl Credentials {
    /// Credentials from this source; nothing is read before the first use. STS is called in `region`
    /// unless the environment or the profile names one.
    pub fn new(
        source: &CredentialSource,
        region: &str,
        connector: Connector,
        clock: Clock,
    ) -> Credentials {
        match source.clone() {
            CredentialSource::Anonymous => Credentials::Anonymous,
            CredentialSource::Keys { access_key, secret_key, session_token } => {
                let key = SigningKey { access_key, secret_key, session_token };
                Credentials::Fixed(RwLock::new(Arc::new(key)))
            }
            CredentialSource::Default { profile } => {
                let chain = Chain::new(Environment::of_process(), profile, region);
                Credentials::Renewed(Renewal::new(chain, fetcher(connector, clock.clone()), clock))
            }
        }
    }

    /// Replaces static keys by other static keys.
    pub(crate) fn rotate(&self, source: &CredentialSource) {
        if let Credentials::Fixed(current) = self
            && let CredentialSource::Keys { access_key, secret_key, session_token } = source.clone()
        {
            let key = SigningKey { access_key, secret_key, session_token };
            *current.write().expect("no holder panics") = Arc::new(key);
        }
    }

    /// The current signing key, or `None` if requests are unsigned. The error names the source that
    /// failed.
    pub async fn key(&self) -> Result<Option<Arc<SigningKey>>, String> {
        match self {
            Credentials::Fixed(key) => Ok(Some(key.read().expect("no holder panics").clone())),
            Credentials::Anonymous => Ok(None),
            Credentials::Renewed(renewal) => renewal.key().await.map(Some),
        }
    }

    /// Renews a key that the service has rejected as expired. Returns another key, if there is one.
    pub async fn replace(&self, rejected: &SigningKey) -> Option<Arc<SigningKey>> {
        if let Credentials::Renewed(renewal) = self {
            renewal.force(rejected).await;
        }
        self.key().await.ok().flatten().filter(|key| **key != *rejected)
    }
}

/// Fetches a key and its expiry once, for a program that is itself a `credential_process`. Without `profile`, no profile
/// is used, because the one that the variables select is the one that runs this program.
pub async fn fetch_own_key(
    profile: Option<String>,
) -> Result<(SigningKey, Option<UnixMillis>), String> {
    let has_profile = profile.is_some();
    let mut chain = Chain::new(Environment::of_process(), profile, DEFAULT_REGION);
    let plan = if has_profile { chain.plan().await? } else { chain.plan_without_profiles()? };
    let issued = fetcher(Connector::new(None)?, Clock::system()).fetch(&plan).await;
    issued.map(|it| (it.key, it.expires)).map_err(|cause| format!("{}: {cause}", plan.name))
}

fn fetcher(connector: Connector, clock: Clock) -> Fetcher {
    let send = CredentialSend::new(connector);
    let metadata = Context::new().with_http_send(send.clone().direct());
    Fetcher { metadata, sts: Context::new().with_http_send(send), clock }
}

#[cfg(test)]
mod tests;
