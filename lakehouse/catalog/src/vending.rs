//! Scoped credentials for one table, as the properties that Iceberg's S3 clients read.

use http::request::Parts;
use nilas_base::UnixMillis;
use nilas_http::caller::NodeKey;
use nilas_iceberg::catalog::Properties;
use nilas_service::access::{Mode, PrefixGrant, SessionIssuer};

use crate::access::covers;
use crate::endpoint::S3Endpoint;
use crate::location::Location;
use crate::storage::REGION;

const LIFETIME_MS: u64 = 3_600_000;
/// Loads within one period get the same credentials, so that they have the same ETag and the node opens one token.
const PERIOD_MS: u64 = 300_000;

pub(crate) struct Vendor {
    pub(crate) issuer: SessionIssuer,
    pub(crate) endpoint: S3Endpoint,
}

impl Vendor {
    /// Credentials that allow in `folders` what `key` allows there, and that do not outlive it.
    pub(crate) fn vend(
        &self,
        key: &NodeKey,
        folders: &[&Location],
        head: &Parts,
        now: UnixMillis,
    ) -> Option<Properties> {
        let mut session =
            key.derived_session(UnixMillis(now.0 - now.0 % PERIOD_MS + LIFETIME_MS))?;
        let grants = folders.iter().filter_map(|folder| {
            let mut modes = [Mode::ReadWrite, Mode::ReadOnly].into_iter();
            let mode = modes.find(|mode| covers(key, folder, *mode))?;
            Some(PrefixGrant::new(folder.bucket(), folder.prefix(), mode))
        });
        session.grants.extend(grants);
        // Folders that fit no token leave the client with its own key.
        let issued = self.issuer.issue_scoped(&session).ok()?;
        let endpoint = match key.subject() {
            Some(_) => self.endpoint.internal.clone(),
            None => self.endpoint.for_request(head),
        };
        let properties = [
            ("s3.access-key-id", issued.access_key),
            ("s3.secret-access-key", issued.secret_key),
            ("s3.session-token", issued.session_token?),
            ("s3.session-token-expires-at-ms", session.expires_at.0.to_string()),
            ("s3.endpoint", endpoint),
            ("s3.path-style-access", "true".to_owned()),
            ("s3.region", REGION.to_owned()),
            ("client.region", REGION.to_owned()),
        ];
        Some(properties.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
    }
}
