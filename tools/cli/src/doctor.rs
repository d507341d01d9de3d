//! `nilas doctor`: runs every check for a configuration and prints each finding with its fix.
//! The machine's checks are the server's start-up probes (`nilas_engine::startup::diagnosis`);
//! `origin`, `buckets`, `clock`, `cluster`, `savings`, `io_paths`,
//! `write_back`, `wal`, `query` and `platform` use the network. Nothing is written anywhere.

mod buckets;
mod clock;
mod cluster;
mod io_paths;
mod origin;
mod platform;
mod query;
mod savings;
mod wal;
mod write_back;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use nilas_base::{KIB, Secret};
use nilas_catalog_client::CatalogSettings;
use nilas_config::{Config, ConfigWarning, drop_privileges};
use nilas_engine::startup::diagnosis::{self, Check, Outcome};
use nilas_engine::startup::unknown_read_only;
use nilas_origin::Endpoint;
use nilas_shards::{Finding, RingChoice, Severity};
use nilas_tables::catalog;
use rustix::process::{Resource, geteuid, getrlimit};
use serde_json::{Value, json};

use crate::admin::{AdminPort, parse_duration};
use crate::cli::block_on;
use crate::config::ConfigSource;
use crate::exit::{Exit, Failure, Report};
use crate::output::{Style, escape, json_text, size_text, wrap};
use crate::progress::Progress;

/// Locked memory for one ring's queues with 4 KiB pages, rounded up. A test starts a node with just this much.
const RING_LOCKED_BYTES: u64 = 160 * KIB;
/// The column at which a check's text begins.
const TEXT_COLUMN: usize = 22;

#[derive(Args)]
pub(crate) struct DoctorArguments {
    /// A directory of `nilas up`, instead of --config
    #[arg(conflicts_with_all = ["config", "server_flags"], value_hint = clap::ValueHint::DirPath)]
    directory: Option<PathBuf>,
    /// A bucket to test the origin's credentials on [default: from buckets.allow]
    #[arg(long)]
    bucket: Option<String>,
    /// The admin ports of a cluster's other members, to check the savings of each table
    #[arg(long, value_name = "URL", value_delimiter = ',', value_parser = parse_member)]
    members: Vec<String>,
    /// How long to wait for each origin and catalog
    #[arg(long, default_value = "15s", value_name = "DURATION", value_parser = parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    source: ConfigSource,
}

impl DoctorArguments {
    pub(crate) fn run(mut self, json: bool) -> Result<Report, Failure> {
        if self.directory.is_none() && !self.source.is_given() {
            self.directory = crate::up::variables::exported_directory();
        }
        if let Some(directory) = &self.directory {
            self.source = crate::up::enter_configuration(directory)?;
        }
        let invalid = |cause: String| {
            let cause = if cause.ends_with('?') { cause } else { cause + "." };
            let cure = "Correct the setting; `nilas config explain KEY` describes it.";
            Check::found("config", error(cause, "Nothing else was checked.", cure))
        };
        let checks = match self.source.load() {
            Ok(config) => {
                let mut checks = vec![Check::new("config", None, self.source.valid_text())];
                checks.extend(config.warnings.iter().map(config_warning));
                checks.extend(buckets::forbidden(&config));
                checks.extend([user(&config), kernel(), memlock(&config)]);
                checks.extend(block_on(async { Ok(self.probes(&config).await) })?);
                checks
            }
            Err(errors) => errors.into_iter().map(invalid).collect(),
        };
        let count = |wanted| checks.iter().filter(|it| status(it).0 == wanted).count();
        let (errors, warnings) = (count("error"), count("warning"));
        let text = if json {
            let checks: Vec<Value> = checks.iter().map(check_json).collect();
            json_text(&json!({"errors": errors, "warnings": warnings, "checks": checks}))
        } else {
            let lines: String = checks.iter().map(check_text).collect();
            match errors + warnings {
                0 => format!("{lines}\nNo problems found."),
                _ => format!("{lines}\nErrors: {errors}. Warnings: {warnings}."),
            }
        };
        Ok(Report { text, exit: Exit::failed_if(errors + warnings > 0) })
    }

    async fn probes(&self, config: &Config) -> Vec<Check> {
        let mut progress = Progress::on_terminal(0);
        progress.draw("checking the machine, origins and catalogs...");
        let mut remote = vec![tokio::spawn(clock::check(clock::references(config), self.timeout))];
        let origins = origin::targets(config, self.bucket.clone());
        remote.extend(origins.into_iter().map(|it| tokio::spawn(it.check(self.timeout))));
        remote.extend(
            config.catalogs.iter().map(|it| tokio::spawn(check_catalog(it.clone(), self.timeout))),
        );
        let (catalogs, rules, timeout) =
            (config.catalogs.clone(), config.tables.rules.clone(), self.timeout);
        let unmatched =
            tokio::spawn(async move { catalog::find_unmatched(&catalogs, &rules, timeout).await });
        let running = running_node(config, self.timeout).await;
        let mut checks = diagnosis::machine(config, running.as_ref());
        for task in remote {
            checks.push(task.await.expect("a check does not panic"));
        }
        checks.extend(buckets::missing(config, timeout).await);
        let unmatched = unmatched.await.expect("a check does not panic");
        checks.extend(unmatched.into_iter().map(|finding| Check::found("tables", finding)));
        if !config.buckets.read_only.is_empty()
            && let Ok(origin) =
                config.build_origin(&nilas_base::Clock::system(), &Default::default())
        {
            let unknown = unknown_read_only(config, &origin).await;
            checks.extend(unknown.into_iter().map(|finding| Check::found("config", finding)));
        }
        let node = |if_tls| match running.as_ref().and_then(|_| admin_port(config, timeout)) {
            Some(_) if config.server.admin_uses_tls => Err(if_tls),
            Some(port) if port.check_transport().is_err() => {
                Err("the admin token would be sent in plain text; set NILAS_ALLOW_HTTP=true")
            }
            port => port.ok_or("no node responds at server.admin"),
        };
        if let Some(cluster) = &config.cluster {
            let node = node("the admin port uses TLS; see `nilas cluster status`");
            checks.extend(cluster::check(cluster, node, timeout).await);
        }
        let own = node("the admin port uses TLS; see `nilas status`");
        let members = self.members.iter().filter_map(|url| port_at(url, config, timeout));
        checks.extend(savings::check(own, members.collect()).await);
        checks.extend(
            io_paths::check(node("the admin port uses TLS; see nilas_io_path_shards")).await,
        );
        if config.write_back.is_some() {
            let node = node("the admin port uses TLS; see `nilas write-back status`");
            checks.extend(write_back::check(node).await);
        }
        for stream in &config.wal {
            checks.extend(wal::check(stream, node("").ok()).await);
        }
        checks.extend(query::check(config, running.is_some()).await);
        checks.extend(platform::check(config, running.is_some()).await);
        checks
    }
}

fn config_warning(ConfigWarning { problem, cure }: &ConfigWarning) -> Check {
    let mut cure = format!("{cure}.");
    if let Some(first) = cure.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    let finding = error(format!("{problem}."), "The node starts regardless.", &cure);
    Check::found("config", Finding { severity: Severity::Warning, ..finding })
}

/// The configuration of the node that listens at `server.admin`.
async fn running_node(config: &Config, timeout: Duration) -> Option<Value> {
    let port = admin_port(config, timeout)?;
    if config.server.admin_uses_tls || port.check_transport().is_err() {
        // Its certificate is not for this address, or it may not get the token. So a listener is assumed to be the node.
        let listener = std::net::TcpStream::connect_timeout(&config.server.admin, timeout);
        return listener.ok().map(|_| config.effective_json());
    }
    port.page("/admin/config").await.ok()
}

fn admin_port(config: &Config, timeout: Duration) -> Option<AdminPort> {
    port_at(&nilas_config::endpoint_url(config.server.admin, false), config, timeout)
}

fn port_at(url: &str, config: &Config, timeout: Duration) -> Option<AdminPort> {
    let token = config.server.admin_token.as_ref().map(Secret::expose);
    Some(AdminPort::new(url, token, None).ok()?.with_timeout(timeout))
}

fn parse_member(url: &str) -> Result<String, String> {
    Endpoint::parse(url).map(|_| url.to_owned()).map_err(|error| error.to_string())
}

/// Switches to `server.user` as the server does, before any thread exists, to check its permissions.
fn user(config: &Config) -> Check {
    let cure = "Create server.user, and run this command as root or as that user.";
    let failed =
        |cause| error(format!("{cause}."), "Permissions were checked for another user.", cure);
    let finding = drop_privileges(config).err().map(failed);
    Check::new("user", finding, format!("checking as uid {}", geteuid().as_raw()))
}

/// Only informs: vendors backport, so the io_uring check tries the features instead.
fn kernel() -> Check {
    let system = rustix::system::uname();
    let (release, machine) =
        (system.release().to_string_lossy(), system.machine().to_string_lossy());
    Check::new("kernel", None, format!("Linux {release} on {machine}"))
}

/// The kernel rounds each of a ring's three allocations up to whole pages: queues, submissions and provided buffers.
fn ring_locked_bytes(page_bytes: u64) -> u64 {
    RING_LOCKED_BYTES + 3 * page_bytes.saturating_sub(4 * KIB)
}

/// By calculation: a trial would pass under sudo, and one ring may fit where all do not.
fn memlock(config: &Config) -> Check {
    if config.server.ring == RingChoice::Epoll {
        return Check::skipped("memlock", "epoll locks no memory");
    }
    // One more for the start-up probe's ring, which the kernel frees late.
    let needed = (u64::from(config.server.shard_count) + 1)
        * ring_locked_bytes(nilas_shards::memory_page_bytes() as u64);
    // The node raises its soft limit to the hard one.
    let limit = getrlimit(Resource::Memlock).maximum;
    let summary = format!(
        "RLIMIT_MEMLOCK is {}; io_uring needs {}",
        limit.map_or("unlimited".to_owned(), size_text),
        size_text(needed)
    );
    let finding = limit.is_some_and(|limit| limit < needed).then(|| Finding {
        cause: format!("{summary}."),
        consequence: "Without CAP_IPC_LOCK the node may fall back to epoll or fail to start.".to_owned(),
        cure: format!(
            "Raise it: `ulimit -l {}`, LimitMEMLOCK=infinity in systemd, or `--ulimit memlock=-1` in Docker.",
            needed / KIB
        ),
        severity: Severity::Warning,
    });
    Check::new("memlock", finding, summary)
}

async fn check_catalog(mut settings: CatalogSettings, timeout: Duration) -> Check {
    settings.request_timeout = settings.request_timeout.min(timeout);
    let summary =
        format!("{:?} at {} is reachable and accepts the credentials", settings.name, settings.url);
    Check::new("catalog", catalog::probe(&settings).await.err(), summary)
}

fn error(cause: String, consequence: &str, cure: &str) -> Finding {
    Finding {
        cause,
        consequence: consequence.to_owned(),
        cure: cure.to_owned(),
        severity: Severity::Fatal,
    }
}

fn status(check: &Check) -> (&'static str, Style) {
    match &check.outcome {
        Outcome::Passed(_) => ("ok", Style::Green),
        Outcome::Skipped(_) => ("skipped", Style::Dim),
        Outcome::Found(Finding { severity: Severity::Warning, .. }) => ("warning", Style::Yellow),
        Outcome::Found(_) => ("error", Style::Red),
    }
}

fn check_json(check: &Check) -> Value {
    let (message, impact, fix) = match &check.outcome {
        Outcome::Passed(text) | Outcome::Skipped(text) => (text, None, None),
        Outcome::Found(it) => (&it.cause, Some(&it.consequence), Some(&it.cure)),
    };
    json!({"check": check.name, "status": status(check).0, "message": message, "impact": impact, "fix": fix})
}

fn check_text(check: &Check) -> String {
    let (label, style) = status(check);
    let block = |text: &str| wrap(&escape(text), TEXT_COLUMN);
    let text = match &check.outcome {
        Outcome::Passed(text) | Outcome::Skipped(text) => block(text),
        Outcome::Found(Finding { cause, consequence, cure, .. }) => {
            let fix = Style::Bold.paint(&format!("{:>TEXT_COLUMN$}", "fix: "));
            format!("{}\n{fix}{}", block(&format!("{cause} {consequence}")), block(cure))
        }
    };
    format!("{}{:13}{text}\n", style.paint(&format!("{label:9}")), check.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advised_locked_memory_covers_a_ring_with_pages_of_any_size() {
        let options = nilas_shards::RingOptions::default();
        let (entries, buffers) = (u64::from(options.entries), u64::from(options.head_buffers));
        // Four completions of 16 bytes and an index for each entry, behind a header.
        let allocations = [KIB + entries * (4 * 16 + 4), entries * 64, buffers * 16];
        for page_bytes in [4 * KIB, 16 * KIB, 64 * KIB] {
            let locked: u64 = allocations.iter().map(|it| it.next_multiple_of(page_bytes)).sum();
            assert!(ring_locked_bytes(page_bytes) >= locked, "pages of {page_bytes}");
        }
    }
}
