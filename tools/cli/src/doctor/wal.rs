//! The doctor's checks of a `[[wal]]` entry. It logs in to Postgres as the stream does and reads its settings, and adds
//! the problem that the running node reports for the stream.

use nilas_base::Clock;
use nilas_config::WalConfig;
use nilas_engine::startup::diagnosis::Check;
use nilas_shards::{Finding, Reactor, RingBody, RingOptions, Severity, open_ring};
use nilas_wal::{Connector, ServerSettings};
use tokio::runtime::Handle;

use crate::admin::{AdminPort, list};
use crate::wal::status::problem;

const NAME: &str = "wal";

/// `node` is the admin port of the running node, if there is one.
pub(super) async fn check(stream: &WalConfig, node: Option<AdminPort>) -> Vec<Check> {
    let (name, string) = (stream.name.clone(), stream.connection.clone());
    let standby_name = string.application_name.clone().unwrap_or_else(|| name.clone());
    let connector = Connector::new(string, Some(Handle::current()));
    let reading = tokio::task::spawn_blocking(move || read_settings(&connector));
    let mut findings = match reading.await.expect("a check does not panic") {
        Ok(settings) => warnings(&name, &standby_name, &settings),
        Err(cause) => {
            let cure =
                "Check the [[wal]] entry, and that Postgres accepts replication connections.";
            vec![super::error(format!("{name}: {cause}."), "No WAL is received.", cure)]
        }
    };
    if let Some(node) = node
        && let Ok(page) = node.page("/admin/wal").await
        && let Some(stream) = list(&page["streams"]).find(|it| it["name"] == name)
    {
        let finding = |cause: &str, consequence| {
            super::error(format!("{name}: {cause}."), consequence, "See `nilas wal status`.")
        };
        findings
            .extend(problem(stream).map(|it| finding(it, "WAL is not received or not archived.")));
        findings.extend(stream["warning"].as_str().map(|it| Finding {
            severity: Severity::Warning,
            ..finding(it, "The primary's commits are not protected.")
        }));
    }
    if findings.is_empty() {
        return vec![Check::new(NAME, None, format!("{name}: Postgres accepts the login"))];
    }
    findings.into_iter().map(|finding| Check::found(NAME, finding)).collect()
}

fn read_settings(connector: &Connector) -> Result<ServerSettings, String> {
    let ring = open_ring(RingBody::Epoll, RingOptions::default()).map_err(|it| it.to_string())?;
    let reactor = Reactor::new(ring, Clock::system());
    let settings = reactor.block_on(connector.settings(&reactor));
    reactor.close();
    settings
}

fn warnings(name: &str, standby_name: &str, settings: &ServerSettings) -> Vec<Finding> {
    let warning = |cause: &str, consequence, cure| Finding {
        severity: Severity::Warning,
        ..super::error(format!("{name}: {cause}"), consequence, cure)
    };
    let remote_apply = (settings.synchronous_commit == "remote_apply").then(|| {
        warning(
            "Postgres has synchronous_commit = remote_apply.",
            "Nilas applies no WAL, so commits that wait for it would wait forever.",
            "Set synchronous_commit = on.",
        )
    });
    let unlimited = settings.max_slot_wal_keep_size.starts_with('-').then(|| {
        warning(
            "max_slot_wal_keep_size is unlimited in Postgres.",
            "While the stream is stopped, its slot retains WAL until the server's disk is full.",
            "Set max_slot_wal_keep_size to what that disk can spare.",
        )
    });
    let standbys = settings.synchronous_standby_names.trim();
    let is_named = standbys
        .split([' ', ',', '(', ')', '"'])
        .any(|word| word == "*" || word.eq_ignore_ascii_case(standby_name));
    let unnamed = (!standbys.is_empty() && !is_named).then(|| {
        warning(
            "synchronous_standby_names in Postgres names only other standbys.",
            "Commits wait for those, and not for this stream.",
            "Add the stream's name if commits should wait for it.",
        )
    });
    remote_apply.into_iter().chain(unlimited).chain(unnamed).collect()
}
