//! Decides what a caller may do with a table, and with which keys its files are requested from the node.
//! The decision is made for each load from the current credentials, so cached responses grant nothing.

use std::sync::Arc;
use std::time::Duration;

use nilas_base::Clock;
use nilas_catalog_client::Locations;
use nilas_config::Config;
use nilas_http::Transport;
use nilas_iceberg::catalog::StorageCredential;
use nilas_origin::{OriginSettings, SigningKey};
use nilas_service::access::{Mode, SYSTEM_NAMESPACE, Session, SessionIssuer, is_scoped_token};

use super::permits::{Holder, Permits};
use super::store::{Node, StorageKey, TableStore};
use super::table_cache::CatalogEntry;
use super::{Access, Table, TableName};
use crate::caller::{Caller, Credential, Keys, NodeKey};
use crate::error::{ErrorKind, Result};

/// The lifetime of a session whose vended key states none. It never leaves this process.
const SESSION_LIFETIME_DEFAULT: Duration = Duration::from_secs(12 * 3600);
/// How the session tokens of a node's catalog proxy begin.
const NODE_TOKEN_PREFIX: &str = "nilas1.";
/// The parts of a vended key.
const KEY_PROPERTIES: [&str; 3] = ["s3.access-key-id", "s3.secret-access-key", "s3.session-token"];

pub(super) struct Authoriser {
    node: Arc<Node>,
    keys: Arc<Keys>,
    storage_key: Option<String>,
    /// Wraps vended keys into sessions, the only form in which the node accepts them.
    issuer: Option<SessionIssuer>,
    clock: Clock,
}

/// Checks the mode of a node credential. For a bearer token the catalog and the storage decide.
pub(super) fn check_mode(caller: &Caller, access: Access) -> Result<()> {
    let (needed, message) = match access {
        Access::Read => return Ok(()),
        Access::Write => (Mode::ReadWrite, "writing needs an access key with the mode read_write"),
        Access::Admin => {
            (Mode::Admin, "creating and dropping need an access key with the mode admin")
        }
    };
    match &caller.credential {
        Credential::Node(key) if key.mode() < needed => Err(ErrorKind::Forbidden.error(message)),
        _ => Ok(()),
    }
}

/// Whether the caller may load every table that the catalog's configured identity may.
pub(super) fn is_unrestricted(caller: &Caller) -> bool {
    matches!(&caller.credential, Credential::Node(key)
        if key.is_unrestricted())
}

/// Goes by the name, because another catalog puts the platform's tables where the node does not protect them. Scoped
/// credentials name their folders, and for a bearer token the catalog decides.
pub(super) fn may_use_namespace(caller: &Caller, namespace: &[String]) -> bool {
    match &caller.credential {
        Credential::Node(key) if namespace == [SYSTEM_NAMESPACE] => {
            key.is_system_admin() || key.subject().is_some()
        }
        _ => true,
    }
}

/// Whether the caller has an access key for only some buckets or prefixes, of which the catalog knows nothing.
pub(super) fn is_confined(caller: &Caller) -> bool {
    matches!(caller.credential, Credential::Node(_)) && !is_unrestricted(caller)
}

impl Authoriser {
    pub(super) fn new(
        config: &Config,
        keys: Arc<Keys>,
        transport: Transport,
        clock: Clock,
    ) -> Authoriser {
        let directory = match &config.origin.settings {
            OriginSettings::LocalDirectory(local) => std::path::absolute(&local.path).ok(),
            OriginSettings::S3(_) | OriginSettings::Cloud(_) => None,
        };
        let locations = Locations { buckets: config.buckets.allow.clone(), directory };
        let permits = Permits::new(config.cache.authorisation_ttl, clock.clone());
        let node = Arc::new(Node { url: config.query.node.clone(), locations, transport, permits });
        let issuer = config.auth.session_secret.as_ref().map(SessionIssuer::of_secret);
        Authoriser { node, keys, storage_key: config.query.storage_key.clone(), issuer, clock }
    }

    /// Checks that a node credential covers a table's location. The error does not reveal the location.
    pub(super) fn check_location(
        &self,
        caller: &Caller,
        name: &TableName,
        location: &str,
    ) -> Result<()> {
        if !may_use_namespace(caller, &name.namespace) {
            return Err(ErrorKind::Forbidden.error(format!(
                "{name} is a system table; use an access key with the mode admin and without \
                 buckets or prefixes"
            )));
        }
        if self.allows(caller, location, Mode::ReadOnly) {
            return Ok(());
        }
        Err(ErrorKind::Forbidden.error(format!(
            "the buckets and prefixes of this access key do not cover the table {name}"
        )))
    }

    /// Checks that a node credential may change a table. Scoped credentials have a mode for each prefix, and the
    /// catalog cannot check it: their commits are sent with its configured identity.
    pub(super) fn check_writable(&self, caller: &Caller, table: &Table) -> Result<()> {
        if self.allows(caller, table.metadata.location(), Mode::ReadWrite) {
            return Ok(());
        }
        Err(ErrorKind::Forbidden
            .error(format!("these credentials may only read the table {}", table.name)))
    }

    /// For a catalog's bearer token, the catalog decides.
    pub(super) fn allows(&self, caller: &Caller, location: &str, mode: Mode) -> bool {
        let Credential::Node(key) = &caller.credential else { return true };
        match self.node.locations.folder(location) {
            Some((bucket, folder)) => key.allows(&bucket, &folder, mode),
            None => key.is_unrestricted() && key.mode() >= mode,
        }
    }

    /// Checks that a caller may make a table's writers put files into a folder. An access key must cover it. What a
    /// token may write is known only for the table's own location.
    pub(super) fn check_folder(
        &self,
        caller: &Caller,
        table_location: Option<&str>,
        location: &str,
    ) -> Result<()> {
        let locations = &self.node.locations;
        let (bucket, key) =
            locations.folder(location).ok_or_else(|| super::store::not_served(location))?;
        let is_odd = |segment: &str| ["", ".", ".."].contains(&segment);
        if key.split_terminator('/').any(is_odd) || key.contains(char::is_control) {
            return Err(ErrorKind::InvalidInput
                .error("it has an empty segment, a dot segment or a control character"));
        }
        let table = table_location.and_then(|own| locations.folder(own));
        let refusal = match &caller.credential {
            Credential::Node(own) if own.allows(&bucket, &key, Mode::ReadWrite) => return Ok(()),
            Credential::Node(_) => "the buckets and prefixes of this access key do not cover it",
            _ if table.is_some_and(|it| it.0 == bucket && key.starts_with(&*it.1)) => return Ok(()),
            _ => "with a bearer token, it must lie within the location of an existing table",
        };
        Err(ErrorKind::Forbidden.error(refusal))
    }

    /// The table's files as this caller reaches them.
    pub(super) fn store(
        &self,
        caller: &Caller,
        name: &TableName,
        entry: &CatalogEntry,
    ) -> Result<TableStore> {
        let keys = match &caller.credential {
            Credential::Node(key) => vec![node_key(key, String::new())],
            Credential::Bearer(_) => match self.vended_keys(caller, entry) {
                vended if vended.is_empty() => vec![self.storage_key(name, entry)?],
                vended => vended,
            },
        };
        Ok(TableStore::new(Arc::clone(&self.node), keys))
    }

    /// All that a node credential reaches by itself.
    pub(super) fn own_store(&self, key: &NodeKey) -> TableStore {
        TableStore::new(Arc::clone(&self.node), vec![node_key(key, String::new())])
    }

    /// The key named by `query.storage_key`, confined to the table's location: a table's writers choose the paths
    /// in its metadata, and could otherwise read or delete whatever that key can.
    fn storage_key(&self, name: &TableName, entry: &CatalogEntry) -> Result<StorageKey> {
        let key = self.storage_key.as_deref().and_then(|access_key| self.keys.get(access_key));
        let key = key.ok_or_else(|| {
            ErrorKind::Forbidden.error(format!(
                "the catalog vends no S3 credentials for the table {name}, and query.storage_key \
                 names none of the node's access keys; set it, or use an access key instead of a token"
            ))
        })?;
        let (bucket, folder) = self
            .node
            .locations
            .folder(&entry.location)
            .ok_or_else(|| super::store::not_served(&entry.location))?;
        Ok(node_key(&key, format!("{bucket}/{folder}")))
    }

    /// The vended keys, longest prefix first. Some catalogs declare only the table's location but grant all of its
    /// folders, so the key for that location comes again at the end, for every other path. The origin decides.
    fn vended_keys(&self, caller: &Caller, entry: &CatalogEntry) -> Vec<StorageKey> {
        let path = |text: &str| {
            let place = self.node.locations.prefix(text);
            place.map(|(bucket, key)| format!("{bucket}/{key}"))
        };
        let usable = entry.credentials.iter().filter_map(|credential| {
            // Without a bucket, as in "s3" or "s3://", a prefix stands for every location.
            let has_bucket = credential.prefix.split_once("://").is_some_and(|it| !it.1.is_empty());
            let prefix = if has_bucket { path(&credential.prefix)? } else { String::new() };
            let vended = KEY_PROPERTIES.map(|name| credential.config.get(name));
            let holder = Holder::of_vended_key(caller, vended);
            Some(StorageKey {
                prefix,
                scope: None,
                key: self.accepted_by_node(credential)?,
                holder,
            })
        });
        let mut keys: Vec<StorageKey> = usable.collect();
        keys.sort_by_key(|key| std::cmp::Reverse(key.prefix.len()));
        let folder =
            path(&format!("{}/", entry.location.trim_end_matches('/'))).unwrap_or_default();
        let main = keys.iter().find(|key| folder.starts_with(&key.prefix)).cloned();
        keys.extend(main.map(|key| StorageKey { prefix: String::new(), ..key }));
        keys
    }

    fn accepted_by_node(&self, credential: &StorageCredential) -> Option<SigningKey> {
        let property =
            |name: &str| credential.config.get(name).filter(|it| !it.is_empty()).cloned();
        let [access_key, secret_key, session_token] = KEY_PROPERTIES.map(property);
        let (access_key, secret_key) = (access_key?, secret_key?);
        let is_known = match &session_token {
            Some(token) => token.starts_with(NODE_TOKEN_PREFIX) || is_scoped_token(token),
            None => self.keys.get(&access_key).is_some(),
        };
        let Some(issuer) = self.issuer.as_ref().filter(|_| !is_known) else {
            return Some(SigningKey { access_key, secret_key, session_token });
        };
        let default_ms = self.clock.wall().0 + SESSION_LIFETIME_DEFAULT.as_millis() as u64;
        Some(issuer.issue(&Session {
            vended: (access_key, secret_key, session_token),
            expires_at_ms: credential.expires_at().map_or(default_ms, |end| end.0),
            ..Session::default()
        }))
    }
}

fn node_key(key: &NodeKey, prefix: String) -> StorageKey {
    let holder = Holder::of_node_key(key);
    StorageKey { prefix, scope: Some(key.clone()), key: key.signing_key(), holder }
}
