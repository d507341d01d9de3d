//! The start-up probes as named checks, for `nilas doctor`. Unlike [`super::probe`] they write
//! nothing, and they do not report the ports, memory and device that the node itself holds.

use std::path::Path;

use nilas_config::{Config, size_text};
use nilas_origin::Connector;
use nilas_shards::device::{
    Access, Content, DevicePlan, DeviceProspect, Fresh, check_device, check_device_in_use,
};
use nilas_shards::{Finding, RingChoice, Severity};
use serde_json::Value;

use super::listeners::{self, Listener};
use super::{audit, device, directory, warning, write_back};

/// The result of one check.
#[derive(Debug)]
pub struct Check {
    /// What was checked.
    pub name: &'static str,
    /// What was found.
    pub outcome: Outcome,
}

/// What a check found.
#[derive(Debug)]
pub enum Outcome {
    /// No problem; what was observed.
    Passed(String),
    /// Why it was not checked.
    Skipped(String),
    /// A problem.
    Found(Finding),
}

impl Check {
    /// A check that passed with `summary`, unless there is a finding.
    pub fn new(name: &'static str, finding: Option<Finding>, summary: impl Into<String>) -> Check {
        Check { name, outcome: finding.map_or(Outcome::Passed(summary.into()), Outcome::Found) }
    }

    /// A check that found a problem.
    pub fn found(name: &'static str, finding: Finding) -> Check {
        Check { name, outcome: Outcome::Found(finding) }
    }

    /// A check that does not apply.
    pub fn skipped(name: &'static str, reason: &str) -> Check {
        Check { name, outcome: Outcome::Skipped(reason.to_owned()) }
    }
}

/// Checks this machine. `running` is the `/admin/config` of the node at `server.admin`, if any.
pub fn machine(config: &Config, running: Option<&Value>) -> Vec<Check> {
    let wanted = config.effective_json();
    let is_held = |key: &str| running.is_some_and(|it| it[key]["value"] == wanted[key]["value"]);
    let mut checks = ring(config);
    // The warning is about free memory, of which a running node has already taken its share.
    let shortage = super::memory_finding(config)
        .filter(|it| running.is_none() || it.severity == Severity::Fatal);
    checks.push(Check::new("memory", shortage, "the memory budgets fit"));
    checks.extend(listeners::all(config).iter().map(|it| listen(it, is_held(&it.key))));
    checks.extend(disk(config, is_held("disk.path")));
    checks.extend(store(config, is_held("write_back.path")));
    checks.extend(files(config));
    checks.extend(Connector::environment().into_iter().map(|found| match found {
        Ok(proxy) => Check::new("network", None, format!("connecting through {proxy}")),
        Err(problem) => Check::found("network", unusable_variable(&problem)),
    }));
    checks
}

/// A warning about a proxy or CA variable, from a problem that says what to change.
pub(super) fn unusable_variable(problem: &str) -> Finding {
    let cure = "Correct the variable in the node's environment.".to_owned();
    warning(format!("{problem}."), "Outbound connections that need it will fail.", cure)
}

/// Checks the directory of a local origin; `create` says that a start would create it.
pub fn local_origin(path: &Path, create: bool) -> Check {
    let state = if path.exists() { "is writable" } else { "will be created at start-up" };
    let summary = format!("directory {} {state}", path.display());
    Check::new("origin", directory::probe_read_only(path, create).err(), summary)
}

fn ring(config: &Config) -> Vec<Check> {
    let shards = usize::from(config.server.shard_count);
    let findings = |ring| {
        nilas_shards::probe(ring, shards).map_or_else(|error| vec![error.0], |it| it.findings)
    };
    // What is also found with epoll is not about io_uring.
    let limits = findings(RingChoice::Epoll);
    let denial = findings(config.server.ring).into_iter().find(|it| !limits.contains(it));
    let mut checks = vec![match config.server.ring {
        RingChoice::Epoll => Check::skipped("io_uring", "server.ring is epoll"),
        _ => Check::new("io_uring", denial, "available, with multishot receive"),
    }];
    if limits.is_empty() {
        checks.push(Check::new("limits", None, "enough cores and open files"));
    }
    checks.extend(limits.into_iter().map(|finding| Check::found("limits", finding)));
    checks
}

fn listen(listener: &Listener<'_>, is_held: bool) -> Check {
    match is_held {
        true => Check::new("listen", None, format!("{listener} is in use by the running node")),
        false => Check::new("listen", listener.probe(), format!("{listener} is free")),
    }
}

fn disk(config: &Config, is_held: bool) -> Vec<Check> {
    if config.disk.devices.is_empty() {
        return vec![Check::skipped("disk", "disk.path is not set: the cache is in memory only")];
    }
    let found = device::survey(config, if is_held { check_device_in_use } else { check_device });
    let checks = |(plan, found): (_, Result<_, _>)| match found {
        Ok(found) => usable_disk(config, &plan, &found),
        Err(finding) => vec![Check::found("disk", finding)],
    };
    found.into_iter().flat_map(checks).collect()
}

fn usable_disk(config: &Config, plan: &DevicePlan, found: &DeviceProspect) -> Vec<Check> {
    let path = found.path.display();
    let reformat = match &found.content {
        Content::Kept | Content::Fresh(Fresh::New) => device::unused_budget(plan, found),
        Content::Fresh(why) => Some(warning(
            format!("The cache device {path} will be reformatted at the next start: {why}."),
            "The node will start with an empty cache.",
            "To keep it, restore the previous cache.block_bytes and [disk] budgets.".to_owned(),
        )),
    };
    let buffered = match &found.access {
        Access::Direct => None,
        Access::Buffered(why) => Some(warning(
            format!("The cache device {path} cannot use O_DIRECT: {why}."),
            "Its content takes memory that the budgets do not count.",
            "Set disk.path to a directory on ext4 or xfs, or to a block device.".to_owned(),
        )),
    };
    let room = format!("{path} has room for {}", size_text(found.superblock.device_bytes));
    vec![
        Check::new("disk", device::served_by_an_origin(config, &plan.path).or(reformat), room),
        Check::new("filesystem", buffered, "supports O_DIRECT"),
    ]
}

fn store(config: &Config, is_held: bool) -> Vec<Check> {
    let found = |finding| Check::found("write_back", finding);
    match write_back::check(config, is_held) {
        None => Vec::new(),
        Some(Err(finding)) => vec![found(finding)],
        Some(Ok(store)) if store.warnings.is_empty() => {
            vec![Check::new("write_back", None, format!("a start would {}", store.action()))]
        }
        Some(Ok(store)) => store.warnings.into_iter().map(found).collect(),
    }
}

fn files(config: &Config) -> Vec<Check> {
    let file = config.auth.credentials_file.as_deref();
    let credentials = match (config.credentials.len(), file) {
        (0, None) => "none configured: the node generates a key at each start".to_owned(),
        (count, _) => format!("{count} configured for clients"),
    };
    let mut checks = vec![Check::new("credentials", file.and_then(super::exposed), credentials)];
    if let Some(cluster) = &config.cluster {
        let summary = format!("other users cannot read {}", cluster.secret_file.display());
        checks.push(Check::new("secret", super::cluster::exposed_secret(cluster), summary));
    }
    if config.server.tls.is_some() {
        checks.push(Check::new("tls", super::unusable_tls(config), "the certificate and key load"));
    }
    if let Some(path) = &config.log.audit_file {
        checks.push(Check::new("audit", audit::probe(path), path.to_string_lossy()));
    }
    if let Some(path) = &config.telemetry.access_log_file {
        checks.push(Check::new(
            "access_log",
            audit::probe_access_log(path),
            path.to_string_lossy(),
        ));
    }
    // By default it is in the cache directory, which has its own check.
    if let Some(path) = &config.tables.heat.checkpoint_file
        && !config.device_plans().iter().any(|plan| path.parent() == Some(&*plan.path))
    {
        checks.push(Check::new("heat", super::heat_checkpoint(path), path.to_string_lossy()));
    }
    checks
}
