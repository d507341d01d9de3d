//! Start-up: what the machine must have before the node is built, the log, generated credentials,
//! and the lines that connect engines. Every finding says cause, consequence and cure.
//! Nothing here serves; `nilas-server` calls these in order, and then starts the node.

mod audit;
pub(crate) mod bucket;
mod check;
mod cluster;
pub mod connect;
mod device;
pub mod diagnosis;
mod directory;
mod generate;
mod listeners;
mod memory;
pub(crate) mod port;
pub(crate) mod socket_file;
mod unix_socket;
pub(crate) mod write_back;

use std::fmt;
use std::path::Path;

use nilas_service::systemd::KeptListeners;
use nilas_service::tls::{Certificates, TlsSettings};
use nilas_shards::{Finding, ProbeReport, Severity};

pub use bucket::unknown_read_only;
pub use check::check;
pub(crate) use device::{Opened, open_each_device, usable_devices};
pub use generate::generate_credential;
pub use memory::control_threads;
pub use write_back::STORE_FILE_NAME;

use nilas_block::nbd;
use nilas_cache::s3::connection::TURNED_AWAY_MAX;
use nilas_config::Config;
use nilas_origin::OriginSettings;

/// The node cannot start: at least one finding is fatal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// Everything that was found.
    pub findings: Vec<Finding>,
}

impl fmt::Display for Refusal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fatal = self.findings.iter().filter(|finding| finding.severity == Severity::Fatal);
        for (index, finding) in fatal.enumerate() {
            if index > 0 {
                formatter.write_str("\n")?;
            }
            write!(formatter, "{finding}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Refusal {}

/// Asks the machine for everything that `config` needs. A local directory that nobody named is
/// created, and the `kept` listeners that it has no use for are closed; nothing else is changed.
pub fn probe(config: &Config, kept: &KeptListeners) -> Result<ProbeReport, Refusal> {
    let mut findings: Vec<Finding> = Vec::new();
    if let OriginSettings::LocalDirectory(local) = &config.origin.settings {
        findings.extend(directory::probe(&local.path, config.origin.create_directory).err());
    }
    findings.extend(device::probe(config));
    findings.extend(write_back::check(config, false).and_then(Result::err));
    findings.extend(listeners::probe(config, kept));
    findings.extend(config.cluster.as_ref().and_then(cluster::exposed_secret));
    findings.extend(config.wal.iter().filter_map(unusable_wal_file));
    findings.extend(unusable_tls(config));
    findings.extend(config.log.audit_file.as_deref().and_then(audit::probe));
    findings.extend(config.telemetry.access_log_file.as_deref().and_then(audit::probe_access_log));
    findings.extend(config.auth.credentials_file.as_deref().and_then(exposed));
    let tables = &config.tables;
    findings.extend(tables.heat.checkpoint_file.as_deref().and_then(heat_checkpoint));
    findings.extend(memory_finding(config));
    let problems = nilas_origin::Connector::environment().into_iter().filter_map(Result::err);
    findings.extend(problems.map(|problem| diagnosis::unusable_variable(&problem)));
    let shards = nilas_shards::probe(config.server.ring, usize::from(config.server.shard_count));
    findings.extend(few_pipes(config));
    match shards {
        Ok(report) if !findings.iter().any(|finding| finding.severity == Severity::Fatal) => {
            findings.extend(report.findings);
            Ok(ProbeReport { ring: report.ring, findings })
        }
        Ok(report) => {
            findings.extend(report.findings);
            Err(Refusal { findings })
        }
        Err(error) => {
            findings.push(error.0);
            Err(Refusal { findings })
        }
    }
}

/// Refuses budgets beyond the memory of the machine or the control group.
pub(crate) fn check_memory(config: &Config) -> Result<(), Finding> {
    memory_finding(config).filter(|it| it.severity == Severity::Fatal).map_or(Ok(()), Err)
}

/// Half of the memory that would be left with all budgets in use.
pub(crate) fn spare_memory_bytes(config: &Config) -> u64 {
    let shards = config.server.shard_count;
    memory::left_bytes(&config.cache, &config.limits, other_memory_bytes(config), shards) / 2
}

fn memory_finding(config: &Config) -> Option<Finding> {
    let shards = config.server.shard_count;
    memory::probe(&config.cache, &config.limits, other_memory_bytes(config), shards)
}

/// What the node needs beside the cache and its connections.
fn other_memory_bytes(config: &Config) -> u64 {
    let tables = &config.tables;
    let tables_bytes = match config.catalogs.is_empty() {
        true => 0,
        false => tables
            .memory_bytes
            .saturating_add(tables.footer_bytes)
            .saturating_add(tables.heat.all_memory_bytes()),
    };
    let shards = config.server.shard_count;
    let proxies = config.catalogs.iter().filter_map(|catalog| catalog.proxy.as_ref());
    let catalog_bytes =
        proxies.map(|it| it.memory_bytes as u64).fold(tables_bytes, u64::saturating_add);
    let queue_bytes = config.telemetry.queue_bytes_per_shard() * u64::from(shards);
    let other_bytes = catalog_bytes.saturating_add(tls_bytes(config)).saturating_add(queue_bytes);
    let other_bytes = other_bytes.saturating_add(cluster::memory_bytes(config));
    let other_bytes = other_bytes.saturating_add(write_back::memory_bytes(config));
    let block_bytes = config.block.as_ref().map(|it| it.dirty_bytes + nbd::MEMORY_BYTES_MAX);
    let other_bytes = other_bytes.saturating_add(block_bytes.unwrap_or(0));
    let wal_bytes = config.wal.len() as u64 * nilas_wal::STREAM_MEMORY_BYTES;
    other_bytes.saturating_add(wal_bytes)
}

fn few_pipes(config: &Config) -> Option<Finding> {
    if !config.server.zero_copy || config.server.tls.is_some() {
        return None;
    }
    let shards = config.server.shard_count;
    let allowed = nilas_shards::zero_copy_shards_max(shards.into())?;
    Some(warning(
        format!("This user's limit on pipe memory is enough for {allowed} of {shards} shards."),
        "The other shards copy large responses, which costs more CPU time.",
        "Run `sysctl fs.pipe-user-pages-soft=0`, or set server.zero_copy = false.".to_owned(),
    ))
}

fn unusable_wal_file(stream: &nilas_config::WalConfig) -> Option<Finding> {
    let cause = nilas_wal::Connector::check_files(&stream.connection).err()?;
    let cure = "Correct the file, or its name in wal.connection.".to_owned();
    Some(fatal(format!("{cause}."), "TLS to Postgres would fail.", cure))
}

fn heat_checkpoint(path: &Path) -> Option<Finding> {
    let is_folder = || path.is_dir().then(|| format!("{} is a directory.", path.display()));
    let cure = "Set heat.checkpoint_file to a file in a directory that this user can write to.";
    let cause = audit::folder_problem(path).or_else(is_folder)?;
    Some(warning(cause, "Heat will be lost when the node restarts.", cure.to_owned()))
}

fn unusable_tls(config: &Config) -> Option<Finding> {
    let settings = config.server.tls.as_ref()?;
    let load = |section, settings: &TlsSettings| {
        Certificates::load(section, settings, nilas_base::Clock::system()).err()
    };
    let cause =
        load("tls", settings).or_else(|| load("block", config.block.as_ref()?.tls.as_ref()?))?;
    let cure = "Correct the file, or configure another one.".to_owned();
    Some(fatal(format!("{cause}."), "Clients would be unable to connect.", cure))
}

/// The memory that TLS takes at most, over all shards.
fn tls_bytes(config: &Config) -> u64 {
    let connections = config.limits.connections_per_shard_max + TURNED_AWAY_MAX;
    let shard_bytes = config.server.tls.as_ref().map_or(0, |tls| tls.shard_bytes_max(connections));
    shard_bytes * u64::from(config.server.shard_count)
}

fn exposed(path: &Path) -> Option<Finding> {
    let cause = nilas_config::exposure(path)?;
    let consequence = "Other users of this machine can read these credentials.";
    Some(warning(format!("{cause}."), consequence, "Restrict the file's permissions.".to_owned()))
}

fn fatal(cause: String, consequence: &str, cure: String) -> Finding {
    let consequence = consequence.to_owned();
    Finding { cause, consequence, cure, severity: Severity::Fatal }
}

fn warning(cause: String, consequence: &str, cure: String) -> Finding {
    let consequence = consequence.to_owned();
    Finding { cause, consequence, cure, severity: Severity::Warning }
}
