//! Each item of `[[wal]]`. Its connection string is libpq's, and `nilas_net::postgres` parses it.
//! A connection string is never quoted in an error, and is a secret among the settings if it may hold a password.

#[cfg(test)]
mod tests;

use nilas_base::Secret;
use nilas_ec::Durability;
use nilas_net::postgres::{ConnectionString, Invalid, may_hold_password};

use super::block::parse_location;
use super::error::ConfigError;
use super::item::Item;
use super::key::WAL_STREAMS;
use super::setting::{Setting, SettingId, Settings};
use super::table::{block, cluster, wal, write_back};
use crate::Value;

/// The longest identifier in Postgres.
const NAME_BYTES_MAX: usize = 63;

/// One item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalConfig {
    /// The stream's name.
    pub name: String,
    /// The connection string, with the password of `wal.password` if that is set.
    pub connection: ConnectionString,
    /// The replication slot.
    pub slot: String,
    /// The bucket of the archive.
    pub bucket: String,
    /// Its prefix, without a slash at the end.
    pub prefix: String,
    /// The durability that the user has chosen. Without one, the log has the cluster's tolerance.
    pub durability: Option<Durability>,
}

/// What an item has, and what to do about it.
type Flaw = (&'static str, &'static str);

/// Turns each connection string that may hold a password into a secret.
pub(super) fn hide_passwords(settings: &mut Settings) {
    for item in 0..settings.items(WAL_STREAMS) {
        let id = SettingId { item, key: wal::connection };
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
    for item in Item::all(settings, WAL_STREAMS) {
        match read_connection(&item).map(|connection| read(&item, connection, &streams)) {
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
    match item.value(wal::connection) {
        Some(Value::Text(text)) => text.parse(),
        Some(Value::Secret(secret)) => secret.expose().parse(),
        _ => "".parse(),
    }
}

fn read(
    item: &Item<'_>,
    mut connection: ConnectionString,
    earlier: &[WalConfig],
) -> Result<WalConfig, Flaw> {
    let cure = "use up to 63 lower-case letters, digits and underscores";
    let name = item.text(wal::name).filter(|it| is_name(it)).ok_or(("no valid name", cure))?;
    let slot = item.text(wal::slot).unwrap_or_else(|| name.clone());
    let slot = Some(slot).filter(|it| is_name(it)).ok_or(("an invalid slot", cure))?;
    let location = item.text(wal::location).unwrap_or_default();
    let (bucket, prefix) = parse_location(&location).ok_or((
        "no valid location",
        "set it to s3://BUCKET/PREFIX, such as s3://backups/orders",
    ))?;
    let password: Option<Secret> = item.read(wal::password);
    if password.is_some() && connection.password.is_some() {
        let cure = "keep the one in wal.connection, or that of wal.password or wal.password_file";
        return Err(("two passwords", cure));
    }
    connection.password = password.or(connection.password);
    let stream = WalConfig {
        name,
        connection,
        slot,
        bucket: bucket.to_owned(),
        prefix: prefix.to_owned(),
        durability: item.is_set(wal::durability).then(|| item.read(wal::durability)),
    };
    let is_duplicate = |other: &WalConfig| {
        other.name == stream.name || (&other.bucket[..], &other.prefix[..]) == (bucket, prefix)
    };
    if earlier.iter().any(is_duplicate) {
        return Err(("the name or location of an earlier entry", "give each entry its own"));
    }
    if is_among_devices(&stream, item.settings) {
        return Err(("a location under block.location", "give the archive a prefix of its own"));
    }
    if item.settings.setting(write_back::path).is_none() {
        let cure = "set write_back.path, write_back.bytes and write_back.layout";
        return Err(("no store for its log", cure));
    }
    if stream.durability == Some(Durability::Quorum)
        && item.settings.setting(cluster::listen).is_none()
    {
        return Err(("quorum durability, but no cluster", "add [cluster], or choose local"));
    }
    Ok(stream)
}

fn is_among_devices(stream: &WalConfig, settings: &Settings) -> bool {
    let Some(Value::Text(devices)) = settings.value(block::location) else {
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
