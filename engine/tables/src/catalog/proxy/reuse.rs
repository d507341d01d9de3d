//! Gives a caller the session credentials of its earlier load again. Most catalogs vend a new key
//! for each load, and the origin must authorise each key for each object, so without this every
//! query would cost an origin request for each cached file.
//!
//! The catalog is still asked, and the caller gets the new metadata. Only the credentials are
//! replaced, by exactly those that were returned for the same request before, so a caller never
//! gains a right that it does not already hold.

use bytes::Bytes;
use http::StatusCode;
use nilas_base::{Monotonic, UnixMillis};
use nilas_iceberg::catalog::{Envelope, Properties, Resource, StorageCredential};
use nilas_service::access::is_scoped_token;
use serde::Deserialize;
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};

use super::cache::{self, Entry, Key, Weight};
use super::message::{self, ProxyError, Reply};
use super::{Proxy, lock};
use crate::catalog::transport::Call;

/// The fields of a response that hold credentials.
const CREDENTIAL_FIELDS: [&str; 2] = ["config", "storage-credentials"];
/// The properties whose values differ between two keys of the same grant.
const KEY_PROPERTIES: [&str; 5] = [
    "s3.access-key-id",
    "s3.secret-access-key",
    "s3.session-token",
    "s3.session-token-expires-at-ms",
    "expiration-time",
];

/// What the catalog's response to a load shows of the access that it grants.
#[derive(Clone, Copy)]
pub(super) struct Grant {
    /// Covers the table's UUID and folders, and all else in the response but its metadata and keys.
    digest: [u8; 32],
    expires_at: UnixMillis,
}

/// The credentials that a caller was given for one table.
#[derive(Clone)]
pub(super) struct Issued {
    grant: Grant,
    /// A JSON object with the rewritten [`CREDENTIAL_FIELDS`].
    fields: Bytes,
    /// The middle of the key's life.
    usable_until: UnixMillis,
    /// The end of `cache.authorisation_ttl`, counted from the load that obtained the key.
    renew_at: Monotonic,
}

impl Weight for Issued {
    fn weight_bytes(&self) -> usize {
        cache::ENTRY_OVERHEAD_BYTES + self.fields.len()
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct TableIdentity {
    table_uuid: Option<String>,
}

impl Proxy {
    /// The grant in the catalog's own response, if it becomes a session whose expiry is known.
    pub(super) fn grant(&self, resource: &Resource, reply: &Reply) -> Option<Grant> {
        if !matches!(resource, Resource::Table(_))
            || reply.status() != StatusCode::OK
            || message::has_directive(reply.headers(), "no-store")
        {
            return None;
        }
        let rewriter = self.rewriter.as_ref()?;
        let envelope = Envelope::parse(reply.body()).ok()?;
        let credentials = envelope.credentials().ok()?;
        let expires_at = credentials.expires_at()?;
        // The node reads with its own identity for scoped credentials, so new ones cost nothing.
        let is_scoped = |credential: &StorageCredential| {
            credential.config.get("s3.session-token").is_some_and(|token| is_scoped_token(token))
        };
        if credentials.has_unknown_end() || credentials.iter().any(is_scoped) {
            return None;
        }
        let folders = envelope.table_folders()?;
        if !rewriter.applies(&envelope, Some(&folders)) {
            return None;
        }
        let folders: Vec<&str> = folders.iter().collect();
        Some(Grant { digest: grant_digest(envelope, &folders)?, expires_at })
    }

    /// Puts the caller's earlier credentials into a rewritten response if they are for the same grant and recent
    /// enough. Otherwise it remembers the new ones.
    pub(super) fn reuse_credentials(
        &self,
        key: Key,
        call: &Call,
        grant: Grant,
        entry: &mut Entry,
    ) -> Result<(), ProxyError> {
        let body = entry.reply.body().clone();
        let mut envelope = Envelope::parse(&body)?;
        let earlier = lock(&self.issued).get(&key).filter(|earlier| {
            earlier.grant.digest == grant.digest
                // A key that ends sooner shows that the catalog has shortened the grant.
                && earlier.grant.expires_at <= grant.expires_at
                && self.clock.wall() < earlier.usable_until
                && self.clock.now() < earlier.renew_at
        });
        let Some(earlier) = earlier else {
            let mut fields = Envelope::parse(b"{}")?;
            copy_credentials(&envelope, &mut fields)?;
            let fields = self.budget.adopt(fields.encode()).map_err(ProxyError::Response)?;
            let usable_until = cache::half_life(self.clock.wall(), grant.expires_at);
            let issued = Issued { grant, fields, usable_until, renew_at: entry.renew_at };
            lock(&self.issued).insert(key, issued);
            return Ok(());
        };
        copy_credentials(&Envelope::parse(&earlier.fields)?, &mut envelope)?;
        let body = self.budget.adopt(envelope.encode()).map_err(ProxyError::Response)?;
        *entry.reply.body_mut() = body;
        message::set_table_etag(&mut entry.reply, &call.target);
        // The cached response must not prolong the use of the earlier key.
        entry.usable_until = entry.usable_until.map(|end| end.min(earlier.usable_until));
        entry.renew_at = earlier.renew_at;
        Ok(())
    }
}

fn grant_digest(mut envelope: Envelope<'_>, folders: &[&str]) -> Option<[u8; 32]> {
    let table: TableIdentity = envelope.get("metadata").ok()?;
    let mut config = envelope.properties("config").ok()?;
    let mut credentials: Vec<StorageCredential> = envelope.get("storage-credentials").ok()?;
    clear_key(&mut config);
    for credential in &mut credentials {
        clear_key(&mut credential.config);
    }
    envelope.remove("metadata-location");
    envelope.set("metadata", &(table.table_uuid, folders));
    envelope.set("config", &config);
    envelope.set("storage-credentials", &credentials);
    Some(Sha256::digest(envelope.encode()).into())
}

fn clear_key(properties: &mut Properties) {
    for name in KEY_PROPERTIES {
        if let Some(value) = properties.get_mut(name) {
            value.clear();
        }
    }
}

fn copy_credentials(from: &Envelope<'_>, to: &mut Envelope<'_>) -> Result<(), ProxyError> {
    for name in CREDENTIAL_FIELDS {
        if let Some(value) = from.get::<Option<Box<RawValue>>>(name)? {
            to.set(name, &value);
        }
    }
    Ok(())
}
