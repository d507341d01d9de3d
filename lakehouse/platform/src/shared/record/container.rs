//! The part of a record that only a container has, and how it is read from `deployment.toml`.
//! docs/SERVICES.md lists the keys and their defaults.

use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use http::uri::{Authority, PathAndQuery};
use nilas_config::parse_duration;
use nilas_launcher::Image;
use serde::{Deserialize, Serialize};

use super::check_name;
use super::document::{Entry, Result};

pub(super) const KEYS: [&str; 16] = [
    "image",
    "command",
    "port",
    "health",
    "health_host",
    "shape",
    "replicas_max",
    "requests_per_replica",
    "idle",
    "public",
    "callers",
    "writable",
    "volume",
    "on_idle",
    "websockets",
    "session_affinity",
];
/// No access key contains a slash, so the two kinds of callers cannot be confused.
pub(crate) const DEPLOYMENT_CALLER: &str = "deployment/";
const PORT_DEFAULT: u16 = 8080;
const REPLICAS_DEFAULT: u32 = 8;
const REPLICAS: RangeInclusive<u32> = 1..=1000;
const REQUESTS_DEFAULT: u32 = 16;
const REQUESTS: RangeInclusive<u32> = 1..=10_000;
const IDLE_DEFAULT_MS: u64 = 5 * 60 * 1000;
const IDLE: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(365 * 86_400);
const WRITABLE_MAX: usize = 32;
/// Of an image's name, a directory, and the path of the health check.
const PATH_BYTES_MAX: usize = 1024;
/// The sandbox mounts its own files there.
const RESERVED_DIRECTORIES: [&str; 4] = ["/dev", "/nilas", "/proc", "/sys"];
const SHAPES: [(&str, Shape); 2] = [("stateless", Shape::Stateless), ("stateful", Shape::Stateful)];
const IDLE_ACTIONS: [(&str, OnIdle); 2] = [("suspend", OnIdle::Suspend), ("stop", OnIdle::Stop)];
const SOCKET_MODES: [(&str, WebSockets); 2] =
    [("proxy", WebSockets::Proxy), ("hibernate", WebSockets::Hibernate)];

/// An HTTP service that starts on its first request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Container {
    /// The registry pins its digest. Without one, the record's `main` runs like a worker's code.
    pub image: Option<Image>,
    /// With `main`, the SHA-256 of the code without `deployment.toml`. The registry fills it in.
    pub files: Option<String>,
    /// Replaces the image's entrypoint and command. With `main`, these are its arguments.
    pub command: Vec<String>,
    pub port: u16,
    /// The path of the health check. Without one, a replica is healthy once its port accepts a connection.
    pub health: Option<String>,
    /// The `Host` header of the health check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health_host: Option<String>,
    pub shape: Shape,
    /// 1 if it is stateful.
    pub replicas_max: u32,
    pub requests_per_replica: u32,
    pub idle_ms: u64,
    /// Whether requests need no credential.
    pub public: bool,
    /// Who may call it without covering its grants: access keys, and deployments after [`DEPLOYMENT_CALLER`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub callers: Vec<String>,
    /// Directories in private memory, besides `/tmp`. None lies within another, or within the volume.
    pub writable: Vec<String>,
    /// The directory that outlives a stateful instance.
    pub volume: Option<String>,
    /// `Stop` if it is stateless.
    pub on_idle: OnIdle,
    pub websockets: WebSockets,
    /// Whether a cookie keeps a client with one replica.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub session_affinity: bool,
}

/// How many instances a container can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Shape {
    /// As many as its requests need.
    Stateless,
    /// Never more than one.
    Stateful,
}

/// What happens to the memory of an idle instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OnIdle {
    /// It is kept for the next request.
    Suspend,
    /// It is discarded.
    Stop,
}

/// Who holds a client's WebSocket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum WebSockets {
    /// A replica, which keeps running for it.
    Proxy,
    /// The gateway, which posts its messages to the container.
    Hibernate,
}

impl Container {
    /// How long it keeps running without a request.
    pub(crate) fn idle(&self) -> Duration {
        Duration::from_millis(self.idle_ms)
    }
}

/// Reads [`KEYS`] from the top of the file.
pub(super) fn container(top: Entry<'_>) -> Result<Container> {
    let shape = top.optional("shape", |it| it.choice(&SHAPES))?.unwrap_or(Shape::Stateless);
    check_combinations(top, shape)?;
    let (replicas_max, on_idle) = match shape {
        Shape::Stateless => (REPLICAS_DEFAULT, OnIdle::Stop),
        Shape::Stateful => (1, OnIdle::Suspend),
    };
    let port = top.optional("port", |it| it.count(1..=u16::MAX.into()))?;
    let requests = top.optional("requests_per_replica", |it| it.count(REQUESTS))?;
    let websockets = top.optional("websockets", |it| it.choice(&SOCKET_MODES))?;
    let volume = top.optional("volume", volume)?;
    Ok(Container {
        image: top.optional("image", image)?,
        files: None,
        command: top.list("command", Entry::text)?,
        port: port.map_or(PORT_DEFAULT, |port| port as u16),
        health: top.optional("health", health)?,
        health_host: top.optional("health_host", health_host)?,
        shape,
        replicas_max: top
            .optional("replicas_max", |it| it.count(REPLICAS))?
            .unwrap_or(replicas_max),
        requests_per_replica: requests.unwrap_or(REQUESTS_DEFAULT),
        idle_ms: top.optional("idle", idle_ms)?.unwrap_or(IDLE_DEFAULT_MS),
        public: top.optional("public", Entry::boolean)?.unwrap_or(false),
        callers: top.list("callers", caller)?,
        writable: top
            .optional("writable", |it| writable(it, volume.as_deref()))?
            .unwrap_or_default(),
        volume,
        on_idle: top.optional("on_idle", |it| it.choice(&IDLE_ACTIONS))?.unwrap_or(on_idle),
        websockets: websockets.unwrap_or(WebSockets::Proxy),
        session_affinity: top.optional("session_affinity", Entry::boolean)?.unwrap_or(false),
    })
}

fn check_combinations(top: Entry<'_>, shape: Shape) -> Result<()> {
    match (top.get("image"), top.get("main")) {
        (Some(_), Some(main)) => {
            return Err(main.error(
                "a container has either image or main; to run another program of the image, set \
                 command = [\"PROGRAM\", \"ARGUMENT\"]",
            ));
        }
        (None, None) => {
            return Err(top.error(
                "a container needs something to run; add image = \"registry.example.com/api:1\" or \
                 main = \"server.py\"",
            ));
        }
        _ => {}
    }
    if let (Some(host), None) = (top.get("health_host"), top.get("health")) {
        return Err(host.error("health_host needs a path; add health = \"/healthz\""));
    }
    if let Some(variable) = top.get("env").and_then(|env| env.get("PORT")) {
        return Err(variable.error("the platform sets PORT; use the key port instead"));
    }
    if shape == Shape::Stateless
        && let Some(entry) = top.get("volume").or_else(|| top.get("on_idle"))
    {
        return Err(entry.error(format!("{} needs shape = \"stateful\"; add that", entry.key)));
    }
    if shape == Shape::Stateful
        && let Some(entry) = top.get("replicas_max")
        && entry.count(1..=1).is_err()
    {
        return Err(entry.error("a stateful container has one instance; remove replicas_max"));
    }
    Ok(())
}

fn image(entry: Entry<'_>) -> Result<Image> {
    let reference = entry.text()?.trim().to_owned();
    if reference.is_empty() || reference.len() > PATH_BYTES_MAX {
        return Err(entry.expected("a name such as \"registry.example.com/api:1\""));
    }
    // Later checks repeat the reference in their errors, and run after this file is stored in the bucket.
    let is_file = matches!(reference.split_once(':'), Some(("oci" | "docker-archive", _)));
    if !is_file && reference.split_once('@').is_some_and(|(_, rest)| rest.contains('/')) {
        return Err(entry.error(
            "image must not contain a user or password; run `skopeo login` as the platform's user",
        ));
    }
    Ok(Image { reference, ..Image::default() })
}

fn caller(entry: Entry<'_>) -> Result<String> {
    let caller = entry.text()?;
    let is_valid = match caller.strip_prefix(DEPLOYMENT_CALLER) {
        Some(deployment) => check_name(deployment).is_ok(),
        None => !caller.is_empty() && caller != "*" && !caller.contains('/'),
    };
    if !is_valid {
        return Err(
            entry.expected("an access key, or a worker or container as \"deployment/NAME\"")
        );
    }
    Ok(caller)
}

fn health(entry: Entry<'_>) -> Result<String> {
    let path = entry.text()?;
    let is_valid = path.starts_with('/')
        && path.is_ascii()
        && path.len() <= PATH_BYTES_MAX
        && path.parse::<PathAndQuery>().is_ok_and(|parsed| parsed == path);
    if !is_valid {
        return Err(entry.expected("the path of a URL, such as \"/healthz\""));
    }
    Ok(path)
}

fn health_host(entry: Entry<'_>) -> Result<String> {
    let host = entry.text()?;
    if host.len() > PATH_BYTES_MAX || host.contains('@') || host.parse::<Authority>().is_err() {
        return Err(entry.expected("a host name, such as \"api.example.com\""));
    }
    Ok(host)
}

fn idle_ms(entry: Entry<'_>) -> Result<u64> {
    match entry.value.as_str().and_then(parse_duration) {
        Some(idle) if IDLE.contains(&idle) => Ok(idle.as_millis() as u64),
        _ => Err(entry.expected("a duration from \"1s\" to \"365d\", such as \"5m\"")),
    }
}

fn volume(entry: Entry<'_>) -> Result<String> {
    let path = directory(entry)?;
    if Path::new(&path).starts_with("/tmp") {
        return Err(entry.expected("outside /tmp, which is memory; use \"/data\""));
    }
    Ok(path)
}

fn writable(list: Entry<'_>, volume: Option<&str>) -> Result<Vec<String>> {
    let mut paths: Vec<String> = Vec::new();
    for item in list.items()? {
        let path = directory(item)?;
        if path == "/tmp" || paths.contains(&path) {
            continue;
        }
        // One mount would hide the other, and data meant for the volume could end up in memory.
        let overlaps = |other: &&str| {
            Path::new(&path).starts_with(other) || Path::new(other).starts_with(&path)
        };
        let others = paths.iter().map(String::as_str).chain(volume);
        if let Some(other) = others.chain(["/tmp"]).find(overlaps) {
            return Err(item.error(format!(
                "{path} overlaps {other}, which is writable too; name separate directories"
            )));
        }
        if paths.len() == WRITABLE_MAX {
            return Err(item.expected(format!("a list of at most {WRITABLE_MAX} directories")));
        }
        paths.push(path);
    }
    Ok(paths)
}

/// An absolute path within the container, without doubled or final slashes.
fn directory(entry: Entry<'_>) -> Result<String> {
    let text = entry.text()?;
    let parts: Vec<&str> = text.split('/').filter(|part| !["", "."].contains(part)).collect();
    // A colon is Docker's way to name a directory of the machine.
    let is_valid = text.starts_with('/')
        && text.len() <= PATH_BYTES_MAX
        && !text.contains(|it: char| it == ':' || it.is_control())
        && !parts.is_empty()
        && !parts.contains(&"..");
    if !is_valid {
        return Err(entry.error(format!(
            "{text:?} is not a directory within the container; write an absolute path such as \"/data\""
        )));
    }
    let path = format!("/{}", parts.join("/"));
    if let Some(reserved) = RESERVED_DIRECTORIES.iter().find(|it| Path::new(&path).starts_with(it))
    {
        return Err(entry.error(format!("the platform reserves {reserved}; choose another path")));
    }
    Ok(path)
}
