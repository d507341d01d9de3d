//! Derives from a record what its program may use: credentials, secrets, databases and hosts, and the variables that
//! lead to them. Runs and replicas get the same. Nothing here depends on an event or a request, so neither adds a right.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use futures::future::try_join_all;
use http::Uri;
use nilas_base::UnixMillis;
use nilas_launcher::sandbox::{Mount, Spec};
use nilas_origin::SigningKey;
use nilas_service::access::{Mode, PrefixGrant, ScopedSession, bearer_string};
use nilas_service::plain_http;

use crate::shared::error::{ErrorKind, Result};
use crate::shared::record::{Folder, Network, Placement, Record};
use crate::shared::tables::{Table, TableName};
use crate::shared::{Context, pods};

/// The node accepts any region.
const REGION: &str = "us-east-1";

/// What one run or replica is given.
pub(crate) struct Access {
    /// They have the credentials only as `NILAS_TOKEN`.
    pub variables: BTreeMap<String, String>,
    /// Values that must not appear in the log.
    pub secrets: Vec<String>,
    pub sql_url: String,
    pub platform_url: String,
    destinations: Vec<(String, u16)>,
}

impl Access {
    /// `proxy` is a URL that replaces those of `nilas-query` and the platform.
    pub(crate) async fn new(
        context: &Context,
        record: &Record,
        key: &SigningKey,
        proxy: Option<&str>,
    ) -> Result<Access> {
        let platform = &context.platform;
        let endpoint = |url| pods::endpoint(platform, record.placement, url);
        let sql_url = endpoint(proxy.unwrap_or(&platform.settings.query));
        let platform_url = match (proxy, record.placement) {
            (Some(proxy), _) => proxy.to_owned(),
            (None, Placement::Local) => platform.url(),
            (None, Placement::Kubernetes) => platform.advertised_url(),
        };
        let mut variables = BTreeMap::from([
            ("AWS_REGION".to_owned(), REGION.to_owned()),
            ("NILAS_DEPLOYMENT".to_owned(), record.name.clone()),
            ("NILAS_TOKEN".to_owned(), bearer_string(key)),
            ("PYTHONUNBUFFERED".to_owned(), "1".to_owned()),
        ]);
        variables.extend(record.env.clone());
        let mut destinations = Vec::new();
        for (name, url) in [
            ("AWS_ENDPOINT_URL", &endpoint(&platform.config.query.node)),
            ("NILAS_SQL_ENDPOINT", &sql_url),
            ("NILAS_PLATFORM_ENDPOINT", &platform_url),
        ] {
            variables.insert(name.to_owned(), url.clone());
            destinations.extend(host_and_port(url));
        }
        // The operator has chosen these endpoints, and a program has no others.
        if plain_http::is_remote(&sql_url) || plain_http::is_remote(&platform_url) {
            variables.insert(plain_http::ALLOW_VARIABLE.to_owned(), "true".to_owned());
        }
        destinations.extend(record.grants.hosts.iter().map(|host| (host.name.clone(), host.port)));
        let mut secrets = vec![bearer_string(key), key.secret_key.clone()];
        secrets.extend(key.session_token.clone());
        for name in &record.secrets {
            let value = context.secret(name).await?;
            variables.insert(name.clone(), value.clone());
            secrets.push(value);
        }
        for grant in crate::shared::logins::grants(context, record)? {
            variables.insert(grant.variable, grant.url);
            secrets.push(grant.password);
            destinations.push(grant.destination);
        }
        Ok(Access { variables, secrets, sql_url, platform_url, destinations })
    }

    /// Adds the variables in which AWS SDKs look first for credentials. They never renew these.
    pub(crate) fn set_aws_key(&mut self, key: &SigningKey) {
        self.set("AWS_ACCESS_KEY_ID", &key.access_key);
        self.set("AWS_SECRET_ACCESS_KEY", &key.secret_key);
        self.set("AWS_SESSION_TOKEN", key.session_token.as_deref().unwrap_or_default());
    }

    pub(crate) fn set(&mut self, variable: &str, value: impl Into<String>) {
        self.variables.insert(variable.to_owned(), value.into());
    }

    /// Gives a sandbox the record's limits and network.
    pub(crate) fn confine(&self, record: &Record, spec: &mut Spec) {
        spec.memory_bytes = record.memory_bytes;
        spec.cpu = record.cpu;
        spec.has_host_network = record.network == Network::Host;
        spec.destinations.clone_from(&self.destinations);
        share_certificates(spec);
    }
}

/// The tables that a record may use.
pub(crate) fn table_modes(record: &Record) -> BTreeMap<&TableName, Mode> {
    let mut modes: BTreeMap<_, _> =
        record.grants.read.iter().map(|name| (name, Mode::ReadOnly)).collect();
    modes.extend(record.written_tables().map(|name| (name, Mode::ReadWrite)));
    modes
}

/// The folders that a record may use. None may reach the platform's objects or the tables, which have their own grants.
pub(crate) fn file_grants(context: &Context, record: &Record) -> Result<Vec<PrefixGrant>> {
    let storage = &context.platform.storage;
    let managed = ["_nilas", "tables"].map(|name| Folder {
        bucket: storage.bucket().to_owned(),
        prefix: format!("{}/", storage.path(name)),
    });
    let read = record.grants.read_files.iter().map(|it| (it, Mode::ReadOnly));
    let written = record.grants.write_files.iter().map(|it| (it, Mode::ReadWrite));
    let mut grants = Vec::new();
    for (folder, mode) in read.chain(written) {
        if let Some(managed) = managed.iter().find(|it| it.overlaps(folder)) {
            return Err(ErrorKind::InvalidInput.error(format!(
                "{folder} overlaps {managed}, which the platform manages; grant another folder, or \
                 tables by their names"
            )));
        }
        grants.push(PrefixGrant::new(&folder.bucket, &folder.prefix, mode));
    }
    Ok(grants)
}

/// Scoped credentials for these tables and files. Their locations are looked up each time, since a
/// table that is dropped and created again has another.
pub(crate) async fn credentials(
    context: &Context,
    modes: BTreeMap<&TableName, Mode>,
    files: Vec<PrefixGrant>,
    subject: &str,
    lifetime: Duration,
) -> Result<SigningKey> {
    let tables = try_join_all(modes.keys().map(|name| context.tables.load_granted(name))).await?;
    let mut found = Vec::new();
    for ((name, mode), table) in modes.into_iter().zip(tables) {
        let table = table.ok_or_else(|| {
            let message = format!(
                "the table {name} no longer exists; bring it back with `UNDROP TABLE`, create it, \
                 or deploy again"
            );
            ErrorKind::NotFound.error(message)
        })?;
        found.push((table, mode));
    }
    credentials_for(context, found, files, subject, lifetime)
}

/// The same for tables that have been looked up.
pub(crate) fn credentials_for(
    context: &Context,
    tables: Vec<(Table, Mode)>,
    files: Vec<PrefixGrant>,
    subject: &str,
    lifetime: Duration,
) -> Result<SigningKey> {
    let mut grants = files;
    for (table, mode) in tables {
        let mut folders = table.folders;
        // A token has little room, and most folders lie within the table's location.
        folders.sort();
        folders.dedup_by(|inner, outer| inner.0 == outer.0 && inner.1.starts_with(&outer.1));
        grants.extend(
            folders.into_iter().map(|(bucket, prefix)| PrefixGrant::new(bucket, prefix, mode)),
        );
    }
    issue(context, grants, subject, lifetime)
}

/// Scoped credentials for these folders.
pub(crate) fn issue(
    context: &Context,
    grants: Vec<PrefixGrant>,
    subject: &str,
    lifetime: Duration,
) -> Result<SigningKey> {
    let issuer = context.platform.issuer.as_ref().ok_or_else(|| {
        ErrorKind::Unavailable.error("deployments need scoped credentials; set auth.session_secret")
    })?;
    let expires_at = UnixMillis(context.platform.clock.wall().0 + lifetime.as_millis() as u64);
    let issued = issuer.issue_scoped(&ScopedSession::new(subject, expires_at, grants));
    issued
        .map_err(|error| ErrorKind::InvalidInput.error(format!("cannot grant the tables: {error}")))
}

/// Lets a program trust the same servers as the platform.
pub(super) fn share_certificates(spec: &mut Spec) {
    let bundle = std::env::var("AWS_CA_BUNDLE").ok();
    if let Some(path) = bundle.and_then(|path| share_file(spec, &path)) {
        spec.environment.insert("AWS_CA_BUNDLE".into(), path.clone());
        spec.environment.insert("NODE_EXTRA_CA_CERTS".into(), path);
    }
}

/// Shows a file in the sandbox, if it exists, and returns its path there.
pub(super) fn share_file(spec: &mut Spec, path: &str) -> Option<String> {
    let path = Path::new(path).canonicalize().ok().filter(|path| path.is_file())?;
    spec.mounts.push(Mount::read_only(&path, &path));
    Some(path.display().to_string())
}

pub(crate) fn host_and_port(url: &str) -> Option<(String, u16)> {
    let url: Uri = url.parse().ok()?;
    let default_port = if url.scheme_str() == Some("https") { 443 } else { 80 };
    Some((url.host()?.to_owned(), url.port_u16().unwrap_or(default_port)))
}
