//! The doctor's check of `[query]`: whether `nilas-query` can run with these settings, and whether it does.

use std::net::SocketAddr;

use nilas_base::counted;
use nilas_config::Config;
use nilas_engine::admin::QueryProcess;
use nilas_engine::startup::diagnosis::Check;
use nilas_shards::{Finding, Severity};
use rustix::fs::{Access, access};

use super::error;

const NAME: &str = "query";

/// Finds nothing unless `query.listen` is set, since the process is optional.
pub(super) async fn check(config: &Config, is_node_running: bool) -> Vec<Check> {
    let Some(process) = QueryProcess::of(config) else { return Vec::new() };
    let problems = problems(config);
    if !problems.is_empty() {
        return problems.into_iter().map(|finding| Check::found(NAME, finding)).collect();
    }
    vec![match process.counters().await {
        Ok(counters) => {
            let url = process.url();
            Check::new(
                NAME,
                None,
                format!("nilas-query at {url} has run {}", counted(counters.queries, "statement")),
            )
        }
        Err(_) if !is_node_running => Check::skipped(NAME, "neither the node nor nilas-query runs"),
        Err(cause) => {
            let cure = "Start or restart nilas-query with this configuration.";
            let finding = error(format!("{cause}."), "The node is not affected.", cure);
            Check::found(NAME, Finding { severity: Severity::Warning, ..finding })
        }
    }]
}

/// The other listeners that use the address of the setting `own`.
pub(super) fn port_conflicts(
    config: &Config,
    own: &str,
    listen: SocketAddr,
    consequence: &str,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    let others = [
        ("server.listen", Some(config.server.listen)),
        ("server.admin", Some(config.server.admin)),
        ("cluster.listen", config.cluster.as_ref().map(|cluster| cluster.listen)),
        ("query.listen", Some(config.query.listen)),
    ];
    let others = others.into_iter().filter_map(|(key, other)| Some((key, other?)));
    // Only those after `own`, so that each pair is reported once.
    let later = platform_listeners(config).into_iter().skip_while(|(key, _)| *key != own);
    for (key, other) in others.chain(later) {
        let is_any = listen.ip().is_unspecified() || other.ip().is_unspecified();
        let is_same_port = listen.port() == other.port() && listen.port() != 0;
        if key != own && is_same_port && (is_any || listen.ip() == other.ip()) {
            let cause = format!("{own} and {key} both use port {}.", listen.port());
            findings.push(error(cause, consequence, &format!("Give {own} another port.")));
        }
    }
    findings
}

/// The addresses that `nilas-platform` binds, with their settings.
pub(super) fn platform_listeners(config: &Config) -> Vec<(&'static str, SocketAddr)> {
    let platform = &config.platform;
    let mut listeners = vec![("platform.listen", platform.listen)];
    if platform.postgres.is_some() {
        listeners.push(("platform.gateway_listen", platform.gateway_listen));
        listeners.push(("platform.postgres_listen", platform.postgres_listen));
    }
    listeners
}

fn problems(config: &Config) -> Vec<Finding> {
    let consequence = "nilas-query cannot work.";
    let mut findings = port_conflicts(config, "query.listen", config.query.listen, consequence);
    if config.catalogs.is_empty() {
        let cause = "No catalog is configured.".to_owned();
        findings.push(error(cause, consequence, "Add a [[catalog]]."));
    }
    if config.credentials.is_empty() {
        let cause = "No client credential is configured.".to_owned();
        findings.push(error(cause, consequence, "Add one with `nilas credential create`."));
    }
    let spill = config.query.spill_path.clone().unwrap_or_else(std::env::temp_dir);
    // The dot makes a file fail.
    if let Err(cause) = access(spill.join("."), Access::WRITE_OK | Access::EXEC_OK) {
        let cause = format!("Cannot write to the directory {}: {cause}.", spill.display());
        findings.push(error(cause, consequence, "Create it, or change query.spill_path."));
    }
    findings
}
