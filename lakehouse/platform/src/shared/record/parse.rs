//! Reads `deployment.toml`. This checks all that the file alone decides; `registry` checks the rest.
//! docs/workers/deployments.md lists the keys and their defaults.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use nilas_base::{GIB, KIB, MIB};
use nilas_config::{nearest, parse_duration, parse_size};

use super::document::{Document, Entry, Lines, Result};
use super::folder::folder;
use super::{
    Grants, Host, Kind, Network, Placement, Record, check_name, container, database_variable,
    output, trigger,
};
use crate::shared::tables::TableName;

const FILE_BYTES_MAX: u64 = 64 * KIB;
/// The top-level keys of both workers and containers.
const COMMON_KEYS: [&str; 10] =
    ["name", "kind", "main", "placement", "network", "secrets", "env", "memory", "cpu", "grants"];
const WORKER_KEYS: [&str; 8] = [
    "timeout",
    "attempts",
    "concurrency",
    "follow_redo",
    "lookback",
    "time_columns",
    "trigger",
    "output",
];
const PLACEMENTS: [(&str, Placement); 2] =
    [("local", Placement::Local), ("kubernetes", Placement::Kubernetes)];
const NETWORKS: [(&str, Network); 2] = [("isolated", Network::Isolated), ("host", Network::Host)];
const TIMEOUTS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(24 * 3600);
/// It reaches from 1970 to every interval.
const LOOKBACK_MAX: Duration = Duration::from_secs(500 * 365 * 24 * 3600);
const MEMORY_BYTES: RangeInclusive<u64> = 32 * MIB..=1024 * GIB;
const CORES: RangeInclusive<f64> = 0.01..=1024.0;
const ATTEMPTS: RangeInclusive<u32> = 1..=100;
const CONCURRENCY: RangeInclusive<u32> = 1..=1000;
const HOSTS_MAX: usize = 64;
const DATABASES_MAX: usize = 64;
const HOST_NAME_BYTES_MAX: usize = 253;
/// A run gets its credentials in these, and in variables that begin with `NILAS_`.
const RESERVED_VARIABLES: [&str; 4] =
    ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_ENDPOINT_URL"];

/// The record in a file's content, and the lines of its keys for later errors.
pub(crate) fn parse(bytes: &[u8]) -> Result<(Record, Lines)> {
    let unreadable = |cause| Lines::default().error("", format!("cannot read the file: {cause}"));
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(unreadable(format!("it is longer than {FILE_BYTES_MAX} bytes")));
    }
    let text = nilas_base::decode_text(bytes).map_err(|error| unreadable(error.to_string()))?;
    let document = Document::parse(&text)?;
    let (record, lines) = (record(document.root())?, document.lines());
    if record.lookback_ms.is_some() && !record.is_scheduled() {
        return Err(
            lines.error("lookback", "lookback needs a cron trigger; add one, or remove the key")
        );
    }
    Ok((record, lines))
}

fn record(top: Entry<'_>) -> Result<Record> {
    let kind = top.optional("kind", kind)?.unwrap_or(Kind::Worker);
    check_top_keys(top, kind)?;
    let is_container = kind == Kind::Container;
    let secrets = top.list("secrets", |it| variable(it, &it.text()?))?;
    let default = Record::new("", kind);
    Ok(Record {
        // These come first, because they explain a top-level key that is below a heading.
        triggers: top.optional("trigger", trigger::triggers)?.unwrap_or_default(),
        outputs: top.optional("output", output::outputs)?.unwrap_or_default(),
        grants: top.optional("grants", grants)?.unwrap_or_default(),
        env: top.optional("env", |it| environment(it, kind, &secrets))?.unwrap_or_default(),
        secrets,
        name: match kind {
            Kind::Container => host_label(top.require("name", "api")?)?,
            _ => name(top.require("name", "hourly")?)?,
        },
        container: is_container.then(|| container::container(top)).transpose()?,
        main: match top.get("image") {
            Some(_) => String::new(),
            None => top.require("main", "worker.py")?.text()?.trim_start_matches("./").to_owned(),
        },
        placement: top
            .optional("placement", |it| it.choice(&PLACEMENTS))?
            .unwrap_or(default.placement),
        network: top.optional("network", |it| it.choice(&NETWORKS))?.unwrap_or(default.network),
        timeout_ms: top.optional("timeout", timeout_ms)?.unwrap_or(default.timeout_ms),
        memory_bytes: top.optional("memory", memory_bytes)?.unwrap_or(default.memory_bytes),
        cpu: top.optional("cpu", cores)?.unwrap_or(default.cpu),
        attempts: top.optional("attempts", |it| it.count(ATTEMPTS))?.unwrap_or(default.attempts),
        concurrency: top
            .optional("concurrency", |it| it.count(CONCURRENCY))?
            .unwrap_or(default.concurrency),
        follow_redo: top.optional("follow_redo", Entry::boolean)?.unwrap_or_default(),
        lookback_ms: top.optional("lookback", lookback_ms)?,
        time_columns: top.optional("time_columns", time_columns)?.unwrap_or_default(),
        ..default
    })
}

fn time_columns(section: Entry<'_>) -> Result<BTreeMap<TableName, Option<String>>> {
    let mut columns = BTreeMap::new();
    for entry in section.members()? {
        let column = match entry.value.as_bool() {
            Some(false) => None,
            _ if entry.value.is_str() => Some(entry.text()?),
            _ => {
                return Err(entry.expected("a column or false, as in \"shop.orders\" = \"placed\""));
            }
        };
        columns.insert(entry.key.parse().map_err(|cause: String| entry.error(cause))?, column);
    }
    Ok(columns)
}

fn kind(entry: Entry<'_>) -> Result<Kind> {
    if entry.value.as_str() == Some("database") {
        return Err(entry.error("a database needs no file; create it with `nilas db create NAME`"));
    }
    entry.choice(&[("worker", Kind::Worker), ("container", Kind::Container)])
}

fn top_keys(kind: Kind) -> Vec<&'static str> {
    let own: &[&str] = if kind == Kind::Container { &container::KEYS } else { &WORKER_KEYS };
    [&COMMON_KEYS, own].concat()
}

/// The kind decides which keys exist.
fn check_top_keys(top: Entry<'_>, kind: Kind) -> Result<()> {
    let (foreign, advice): (&[&str], _) = match kind {
        Kind::Container => (&WORKER_KEYS, "is only for workers; remove it"),
        _ => (&container::KEYS, "is only for containers; set kind = \"container\", or remove it"),
    };
    if let Some(entry) = top.members()?.into_iter().find(|it| foreign.contains(&it.key)) {
        return Err(entry.error(format!("{} {advice}", entry.key)));
    }
    check_keys(top, &top_keys(kind))
}

/// Refuses a table that has any other key than these.
pub(super) fn check_keys(table: Entry<'_>, known: &[&'static str]) -> Result<()> {
    let Some(unknown) = table.members()?.into_iter().find(|it| !known.contains(&it.key)) else {
        return Ok(());
    };
    check_not_top_key(unknown, Kind::Worker)?;
    check_not_top_key(unknown, Kind::Container)?;
    let advice = match nearest(unknown.key, known.iter().copied()) {
        Some(similar) => format!("did you mean {similar}?"),
        None => format!("the keys here are {}", known.join(", ")),
    };
    Err(unknown.error(format!("unknown key {:?}; {advice}", unknown.key)))
}

/// A line that is added at the end of a TOML file belongs to the last heading.
fn check_not_top_key(entry: Entry<'_>, kind: Kind) -> Result<()> {
    if top_keys(kind).contains(&entry.key) {
        return Err(entry.expected("above the first heading in square brackets; move it up"));
    }
    Ok(())
}

pub(super) fn name(entry: Entry<'_>) -> Result<String> {
    let name = entry.text()?;
    check_name(&name).map_err(|cause| entry.error(cause))?;
    Ok(name)
}

/// A container's name is the first label of its host name. Certificates and many clients allow no underscore there.
fn host_label(entry: Entry<'_>) -> Result<String> {
    let name = name(entry)?;
    let label = name.replace('_', "-");
    let label = label.trim_end_matches('-');
    if label != name {
        return Err(entry.error(format!("{name} cannot be part of a host name; use {label:?}")));
    }
    Ok(name)
}

/// The name of a variable or a secret, which is also safe as a file's name.
pub(super) fn variable(entry: Entry<'_>, name: &str) -> Result<String> {
    let is_valid = name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if !is_valid {
        // The text is not repeated, because it may be a secret's value.
        return Err(entry.error(
            "the name of a secret or variable has only letters, digits and _, as in API_KEY",
        ));
    }
    if name.starts_with("NILAS_") || RESERVED_VARIABLES.contains(&name) {
        return Err(entry.error(format!("the platform reserves {name}; choose another name")));
    }
    Ok(name.to_owned())
}

fn environment(
    table: Entry<'_>,
    kind: Kind,
    secrets: &[String],
) -> Result<BTreeMap<String, String>> {
    let mut variables = BTreeMap::new();
    for member in table.members()? {
        check_not_top_key(member, kind)?;
        let name = variable(member, member.key)?;
        if secrets.contains(&name) {
            return Err(member.error(format!("{name} is also in secrets; remove one of the two")));
        }
        variables.insert(name, member.text()?);
    }
    Ok(variables)
}

fn timeout_ms(entry: Entry<'_>) -> Result<u64> {
    match entry.value.as_str().and_then(parse_duration) {
        Some(timeout) if TIMEOUTS.contains(&timeout) => Ok(timeout.as_millis() as u64),
        _ => Err(entry.expected("a duration from \"1s\" to \"24h\", such as \"15m\"")),
    }
}

fn lookback_ms(entry: Entry<'_>) -> Result<u64> {
    let text = entry.value.as_str();
    let lookback =
        if text == Some("all") { Some(LOOKBACK_MAX) } else { text.and_then(parse_duration) };
    let lookback = lookback.ok_or_else(|| {
        entry.expected("days (d), hours (h) or minutes (m), as in \"6d\", or \"all\"")
    })?;
    Ok(lookback.min(LOOKBACK_MAX).as_millis() as u64)
}

fn memory_bytes(entry: Entry<'_>) -> Result<u64> {
    let bytes = entry.value.as_str().and_then(parse_size).filter(|it| MEMORY_BYTES.contains(it));
    bytes.ok_or_else(|| entry.expected("a size from \"32MiB\" to \"1TiB\", such as \"512MiB\""))
}

fn cores(entry: Entry<'_>) -> Result<f64> {
    let cores = entry.number().filter(|cores| CORES.contains(cores));
    cores.ok_or_else(|| entry.expected("a number of cores from 0.01 to 1024, without quotes"))
}

fn grants(section: Entry<'_>) -> Result<Grants> {
    check_keys(
        section,
        &["read", "write", "queues", "hosts", "databases", "read_files", "write_files"],
    )?;
    let mut hosts = Vec::new();
    for host in section.list("hosts", host)? {
        if !hosts.contains(&host) {
            hosts.push(host);
        }
    }
    if hosts.len() > HOSTS_MAX {
        return Err(section.error(format!(
            "at most {HOSTS_MAX} hosts can be granted; for more, set network = \"host\""
        )));
    }
    Ok(Grants {
        read: section.list("read", table)?,
        write: section.list("write", writable_table)?,
        read_files: section.list("read_files", folder)?,
        write_files: section.list("write_files", folder)?,
        queues: section.list("queues", name)?,
        hosts,
        databases: section.optional("databases", databases)?.unwrap_or_default(),
    })
}

fn databases(list: Entry<'_>) -> Result<Vec<String>> {
    let mut names: Vec<String> = Vec::new();
    for item in list.items()? {
        let name = name(item)?;
        let variable = database_variable(&name);
        if let Some(other) = names.iter().find(|it| database_variable(it) == variable) {
            return Err(
                item.error(format!("{other} and {name} would both set {variable}; remove one"))
            );
        }
        if names.len() == DATABASES_MAX {
            return Err(item.expected(format!("a list of at most {DATABASES_MAX} names")));
        }
        names.push(name);
    }
    Ok(names)
}

pub(super) fn table(entry: Entry<'_>) -> Result<TableName> {
    let text = entry.text()?;
    if text.starts_with("s3://") {
        return Err(entry.error(
            "this is not a table; list folders in grants.read_files or grants.write_files",
        ));
    }
    text.parse().map_err(|cause| entry.error(cause))
}

pub(super) fn writable_table(entry: Entry<'_>) -> Result<TableName> {
    let table = table(entry)?;
    if table.is_system() {
        let message = format!("only the platform writes to {table}; use another namespace");
        return Err(entry.error(message));
    }
    Ok(table)
}

fn host(entry: Entry<'_>) -> Result<Host> {
    let text = entry.text()?;
    let is_label = |label: &str| {
        !label.is_empty()
            && label.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
    };
    if let Some((name, port)) = text.split_once(':')
        && let Ok(port @ 1..) = port.parse::<u16>()
        && name.len() <= HOST_NAME_BYTES_MAX
        && name.split('.').all(is_label)
    {
        return Ok(Host { name: name.to_ascii_lowercase(), port });
    }
    Err(entry.error(format!(
        "{text:?} is not a host and a port; write it as \"api.example.com:443\", without a scheme, \
         path or wildcard"
    )))
}
