//! `--check`: what a start would find, without serving. It prints the effective configuration,
//! the findings of the probes, and what the origin and the catalogs answer.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use nilas_base::Glob;
use nilas_config::Config;
use nilas_shards::{Finding, Severity};
use nilas_tables::catalog;

/// How long the origin or a catalog may take to answer.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(15);

/// Checks everything and prints it to `page`; true where the node would start and its origin
/// and catalogs answer.
pub fn check<W: Write>(config: &Config, page: &mut W) -> io::Result<bool> {
    writeln!(page, "# Configuration, each value with its source\n\n{}", config.effective_text())?;
    for warning in &config.warnings {
        writeln!(page, "warning: {warning}\n")?;
    }
    writeln!(page, "# Machine\n")?;
    let would_start = match super::probe(config, &Default::default()) {
        Ok(report) => {
            write_findings(page, &report.findings)?;
            let shards = nilas_base::counted(config.server.shard_count.into(), "shard");
            writeln!(page, "ok: it would run {shards}")?;
            writeln!(page, "ok: the I/O backend would be {}", report.ring.name())?;
            for prospect in super::device::prospects(config) {
                writeln!(page, "ok: it would {prospect}")?;
            }
            if let Some(Ok(store)) = super::write_back::check(config, false) {
                writeln!(page, "ok: it would {}", store.action())?;
                write_findings(page, &store.warnings)?;
            }
            true
        }
        Err(refusal) => {
            write_findings(page, &refusal.findings)?;
            false
        }
    };
    writeln!(page, "\n# Origin\n")?;
    for proxy in nilas_origin::Connector::environment().into_iter().flatten() {
        writeln!(page, "ok: it would connect through {proxy}")?;
    }
    let origin_answers = match probe_origin(config) {
        Ok((found, warnings)) => {
            writeln!(page, "ok: {found}")?;
            write_findings(page, &warnings).map(|()| true)?
        }
        Err(problem) => writeln!(page, "error: {problem}").map(|()| false)?,
    };
    let catalogs_answer = config.catalogs.is_empty() || check_catalogs(config, page)?;
    let would_join =
        config.cluster.as_ref().map_or(Ok(true), |it| super::cluster::check(it, page))?;
    Ok(would_start && origin_answers && catalogs_answer && would_join)
}

fn check_catalogs<W: Write>(config: &Config, page: &mut W) -> io::Result<bool> {
    writeln!(page, "\n# Catalogs\n")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut all_answer = true;
    for mut settings in config.catalogs.iter().cloned() {
        settings.request_timeout = settings.request_timeout.min(RESPONSE_TIME_MAX);
        let (name, url) = (&settings.name, &settings.url);
        match runtime.block_on(catalog::probe(&settings)) {
            Ok(()) => {
                writeln!(page, "ok: {name:?} at {url} is reachable and accepts the credentials")?
            }
            Err(finding) => {
                write_findings(page, &[finding])?;
                all_answer = false;
            }
        }
    }
    if all_answer {
        let unmatched =
            catalog::find_unmatched(&config.catalogs, &config.tables.rules, RESPONSE_TIME_MAX);
        write_findings(page, &runtime.block_on(unmatched))?;
    }
    nilas_service::runtime::abandon(runtime);
    Ok(all_answer)
}

fn write_findings<W: Write>(page: &mut W, findings: &[Finding]) -> io::Result<()> {
    for finding in findings {
        let severity = match finding.severity {
            Severity::Fatal => "error",
            Severity::Warning => "warning",
        };
        writeln!(page, "{severity}: {finding}")?;
    }
    Ok(())
}

fn probe_origin(config: &Config) -> Result<(String, Vec<Finding>), String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| format!("cannot start a runtime to probe the origin: {error}"))?;
    let bucket = config.buckets.allow.iter().find_map(Glob::literal);
    let answer = runtime.block_on(async {
        let origin = config
            .build_origin(&nilas_base::Clock::system(), &nilas_origin::VendedKeys::default())
            .map_err(|error| error.to_string())?;
        let name = origin.describe();
        let told =
            |text: String| if text.contains(&name) { text } else { format!("{name}: {text}") };
        match tokio::time::timeout(RESPONSE_TIME_MAX, Arc::clone(&origin).probe(bucket)).await {
            Ok(answer) => {
                let found = answer.map(told).map_err(told)?;
                Ok((found, super::unknown_read_only(config, &origin).await))
            }
            Err(_) => Err(told(format!(
                "no response within {RESPONSE_TIME_MAX:?}; check the endpoint and the network"
            ))),
        }
    });
    // What is still open at the origin is not waited for.
    nilas_service::runtime::abandon(runtime);
    answer
}
