//! Each item of `[[wal]]`. Its connection string is the subset of libpq's `keyword=value` form that replication needs.
//! A connection string is never quoted in an error, since it might hold a password.

#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::path::PathBuf;

use nilas_base::Secret;
use nilas_ec::Durability;

use super::block::parse_location;
use super::error::ConfigError;
use super::item::Item;
use super::key::WAL_STREAMS;
use super::setting::Settings;
use crate::Value;

/// The longest identifier in Postgres.
const NAME_BYTES_MAX: usize = 63;
const KEYWORDS: [&str; 6] = ["host", "port", "user", "sslmode", "sslrootcert", "dbname"];

/// One item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalConfig {
    /// The stream's name.
    pub name: String,
    /// The server.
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

/// What `wal.connection` says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PostgresConnection {
    /// A DNS name or an IP address.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// The role.
    pub user: String,
    /// The CAs that verify the server; `None` for plain TCP.
    pub ca_bundle: Option<PathBuf>,
}

/// What an item has, and what to do about it.
type Flaw = (&'static str, &'static str);

/// Every item, in order.
pub(super) fn read_all(settings: &Settings, errors: &mut Vec<ConfigError>) -> Vec<WalConfig> {
    let mut streams = Vec::new();
    for number in 0..settings.items(WAL_STREAMS) {
        let item = Item { settings, section: WAL_STREAMS, number };
        match read(&item, &streams) {
            Ok(stream) => streams.push(stream),
            Err((problem, cure)) => errors.push(item.wrong(problem, cure)),
        }
    }
    streams
}

fn read(item: &Item<'_>, earlier: &[WalConfig]) -> Result<WalConfig, Flaw> {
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
        connection: parse_connection(&item.text("connection").unwrap_or_default())?,
        password: item.secret("password"),
        slot,
        bucket: bucket.to_owned(),
        prefix: prefix.to_owned(),
        durability: item.text("durability").and_then(|it| it.parse().ok()).unwrap_or_default(),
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

fn parse_connection(text: &str) -> Result<PostgresConnection, Flaw> {
    let malformed = (
        "no valid connection",
        "write host=HOST user=USER, and optionally port, sslmode and sslrootcert, without quotes; \
         the password belongs in wal.password_file",
    );
    let pairs = text.split_whitespace().map(|word| {
        word.split_once('=').filter(|(keyword, value)| {
            KEYWORDS.contains(keyword) && !value.is_empty() && !value.contains(['\'', '\0'])
        })
    });
    let pairs: Vec<(&str, &str)> = pairs.collect::<Option<_>>().ok_or(malformed)?;
    let value = |keyword| pairs.iter().rfind(|pair| pair.0 == keyword).map(|pair| pair.1);
    let (host, user) = value("host").zip(value("user")).ok_or(malformed)?;
    if host.contains(['/', ',']) {
        return Err(("a socket or a list as its host", "name one host, which is reached over TCP"));
    }
    let port = value("port").unwrap_or("5432").parse().ok().filter(|port| *port != 0);
    let is_loopback = host == "localhost" || host.parse().is_ok_and(|it: IpAddr| it.is_loopback());
    let ca_bundle = match (value("sslmode"), value("sslrootcert")) {
        (Some("disable"), _) => None,
        (None, None) if is_loopback => None,
        (None | Some("verify-full"), Some(path)) => Some(PathBuf::from(path)),
        _ => {
            let cure = "give sslrootcert=FILE with sslmode=verify-full, or sslmode=disable";
            return Err(("a connection whose server would not be verified", cure));
        }
    };
    let (host, user) = (host.to_owned(), user.to_owned());
    Ok(PostgresConnection { host, port: port.ok_or(malformed)?, user, ca_bundle })
}
