//! Each item of `[[wal]]`. Its connection string is libpq's, and `nilas_net::postgres` parses it.
//! A connection string is never quoted in an error, and is a secret among the settings if it may hold a password.

#[cfg(test)]
mod tests;

use std::path::PathBuf;

use nilas_base::Secret;
use nilas_ec::Durability;
use nilas_net::postgres::{ConnectionString, Invalid, Roots, SslMode, may_hold_password};

use super::block::parse_location;
use super::error::ConfigError;
use super::item::Item;
use super::key::{KeyIndex, WAL_STREAMS};
use super::setting::{Setting, SettingId, Settings};
use crate::{Config, Value};

/// The longest identifier in Postgres.
const NAME_BYTES_MAX: usize = 63;

/// One item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalConfig {
    /// The stream's name.
    pub name: String,
    /// The first server. [`Config::wal_connection`] has all that the connection string says.
    pub connection: PostgresConnection,
    /// The user's password.
    pub password: Option<Secret>,
    /// The replication slot.
    pub slot: String,
    /// The bucket of the archive.
    pub bucket: String,
    /// Its prefix, without a slash at the end.
    pub prefix: String,
    /// The replicas of its log.
    pub durability: Durability,
}

/// What `wal.connection` says about its first host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PostgresConnection {
    /// A DNS name, an IP address, or the directory of a Unix socket.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// The role.
    pub user: String,
    /// The file of the CAs that verify the server, if there is one and TLS is not disabled.
    pub ca_bundle: Option<PathBuf>,
}

/// What an item has, and what to do about it.
type Flaw = (&'static str, &'static str);

impl PostgresConnection {
    fn of(string: &ConnectionString) -> PostgresConnection {
        let ca_bundle = match &string.ssl.roots {
            Some(Roots::File(path)) if string.ssl.mode != SslMode::Disable => Some(path.clone()),
            _ => None,
        };
        let (first, user) = (&string.hosts[0], string.user.clone());
        PostgresConnection { host: first.name.clone(), port: first.port, user, ca_bundle }
    }
}

impl Config {
    /// The whole connection string of an entry, with its password. For an entry that a program has added or changed, it is
    /// made from the entry's fields.
    pub fn wal_connection(&self, stream: &WalConfig) -> ConnectionString {
        let (settings, section) = (&self.settings, WAL_STREAMS);
        let mut items =
            (0..settings.items(section)).map(|number| Item { settings, section, number });
        let item = items.find(|item| item.text("name").as_ref() == Some(&stream.name));
        let written = item.and_then(|item| read_connection(&item).ok());
        let written = written.filter(|it| PostgresConnection::of(it) == stream.connection);
        let mut string = written.unwrap_or_else(|| {
            let PostgresConnection { host, port, user, ca_bundle } = &stream.connection;
            ConnectionString::single(host, *port, user, ca_bundle.clone().map(Roots::File))
        });
        string.password = stream.password.clone().or(string.password);
        string
    }

    /// The durability that the user has chosen for an entry. Without one, its log has the cluster's tolerance.
    pub fn wal_durability(&self, stream: &WalConfig) -> Option<Durability> {
        let (settings, section) = (&self.settings, WAL_STREAMS);
        let mut items =
            (0..settings.items(section)).map(|number| Item { settings, section, number });
        let item = items.find(|item| item.text("name").as_ref() == Some(&stream.name));
        let is_unset = item.is_some_and(|item| !item.is_set("durability"));
        (!is_unset || stream.durability != Durability::default()).then_some(stream.durability)
    }
}

/// Turns each connection string that may hold a password into a secret.
pub(super) fn hide_passwords(settings: &mut Settings) {
    let key = KeyIndex::find(WAL_STREAMS, "connection").expect("the table has it");
    for item in 0..settings.items(WAL_STREAMS) {
        let id = SettingId { item, key };
        if let Some(Setting { value: Value::Text(text), source }) = settings.get(id).cloned()
            && may_hold_password(&text)
        {
            settings.set(id, Value::Secret(Secret::new(text)), source);
        }
    }
}

/// Every item, in order.
pub(super) fn read_all(settings: &Settings, errors: &mut Vec<ConfigError>) -> Vec<WalConfig> {
    let mut streams = Vec::new();
    for number in 0..settings.items(WAL_STREAMS) {
        let item = Item { settings, section: WAL_STREAMS, number };
        match read_connection(&item).map(|connection| read(&item, &connection, &streams)) {
            Ok(Ok(stream)) => streams.push(stream),
            Ok(Err((problem, cure))) => errors.push(item.wrong(problem, cure)),
            Err(Invalid { problem, cure, .. }) => {
                errors.push(item.wrong(&format!("a connection with {problem}"), &cure));
            }
        }
    }
    streams
}

fn read_connection(item: &Item<'_>) -> Result<ConnectionString, Invalid> {
    match item.value("connection") {
        Some(Value::Text(text)) => text.parse(),
        Some(Value::Secret(secret)) => secret.expose().parse(),
        _ => "".parse(),
    }
}

fn read(
    item: &Item<'_>,
    connection: &ConnectionString,
    earlier: &[WalConfig],
) -> Result<WalConfig, Flaw> {
    let cure = "use up to 63 lower-case letters, digits and underscores";
    let name = item.text("name").filter(|it| is_name(it)).ok_or(("no valid name", cure))?;
    let slot = item.text("slot").unwrap_or_else(|| name.clone());
    let slot = Some(slot).filter(|it| is_name(it)).ok_or(("an invalid slot", cure))?;
    let location = item.text("location").unwrap_or_default();
    let (bucket, prefix) = parse_location(&location).ok_or((
        "no valid location",
        "set it to s3://BUCKET/PREFIX, such as s3://backups/orders",
    ))?;
    let stream = WalConfig {
        name,
        connection: PostgresConnection::of(connection),
        password: item.secret("password"),
        slot,
        bucket: bucket.to_owned(),
        prefix: prefix.to_owned(),
        durability: item.text("durability").and_then(|it| it.parse().ok()).unwrap_or_default(),
    };
    if stream.password.is_some() && connection.password.is_some() {
        let cure = "keep the one in wal.connection, or that of wal.password or wal.password_file";
        return Err(("two passwords", cure));
    }
    let is_duplicate = |other: &WalConfig| {
        other.name == stream.name || (&other.bucket[..], &other.prefix[..]) == (bucket, prefix)
    };
    if earlier.iter().any(is_duplicate) {
        return Err(("the name or location of an earlier entry", "give each entry its own"));
    }
    if is_among_devices(&stream, item.settings) {
        return Err(("a location under block.location", "give the archive a prefix of its own"));
    }
    if item.settings.named("write_back", "path").is_none() {
        let cure = "set write_back.path, write_back.bytes and write_back.layout";
        return Err(("no store for its log", cure));
    }
    if stream.durability == Durability::Quorum && item.settings.named("cluster", "listen").is_none()
    {
        return Err(("quorum durability, but no cluster", "add [cluster], or choose local"));
    }
    Ok(stream)
}

fn is_among_devices(stream: &WalConfig, settings: &Settings) -> bool {
    let Some(Value::Text(devices)) = settings.named("block", "location").map(|it| &it.value) else {
        return false;
    };
    parse_location(devices).is_some_and(|(bucket, prefix)| {
        bucket == stream.bucket && format!("{}/", stream.prefix).starts_with(&format!("{prefix}/"))
    })
}

fn is_name(text: &str) -> bool {
    let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_');
    (1..=NAME_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
}
