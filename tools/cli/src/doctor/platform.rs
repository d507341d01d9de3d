//! The doctor's check of `[platform]`: whether `nilas-platform` runs, and whether it can run and isolate workers.
//! It also reports workers, containers and databases that fail.

use nilas_base::counted;
use nilas_config::{Config, endpoint_url};
use nilas_engine::startup::diagnosis::Check;
use nilas_shards::{Finding, Severity};
use serde_json::Value;

use super::error;
use super::query::{platform_listeners, port_conflicts};
use crate::admin::{list, number, text};
use crate::up::probe::{Key, get};
use crate::up::variables::quoted;

const NAME: &str = "platform";
const CONSEQUENCE: &str = "nilas-platform cannot work.";
/// As in the alert `NilasMaintenanceOverdue`.
const OVERDUE_SECONDS_MAX: u64 = 3600;
const TABLES_SHOWN_MAX: usize = 10;

/// Finds nothing unless the catalog or workers are configured, since the process is optional.
pub(super) async fn check(config: &Config, is_node_running: bool) -> Vec<Check> {
    let platform = &config.platform;
    if !platform.catalog && platform.postgres.is_none() {
        return Vec::new();
    }
    let listeners = platform_listeners(config).into_iter();
    let conflicts: Vec<Finding> = listeners
        .flat_map(|(key, listen)| port_conflicts(config, key, listen, CONSEQUENCE))
        .collect();
    if !conflicts.is_empty() {
        return conflicts.into_iter().map(|finding| Check::found(NAME, finding)).collect();
    }
    let Some(key) = Key::of_platform(config) else {
        let cure = "Set platform.access_key to one of the node's admin keys.";
        let finding = error("The platform has no key.".to_owned(), CONSEQUENCE, cure);
        return vec![Check::found(NAME, finding)];
    };
    let url = endpoint_url(platform.listen, config.server.tls.is_some());
    match get(&url, "/healthz", None).await {
        Ok(_) => {}
        Err(_) if !is_node_running => {
            return vec![Check::skipped(NAME, "neither the node nor nilas-platform runs")];
        }
        Err(cause) => {
            let cure = "Start nilas-platform with this configuration; for a private CA, set AWS_CA_BUNDLE.";
            return vec![warning(NAME, &cause, "Its catalog and workers are unavailable.", cure)];
        }
    }
    let mut checks = vec![Check::new(NAME, None, format!("nilas-platform runs at {url}"))];
    if platform.catalog {
        checks.extend(exposed_tables(&url, &key).await);
        checks.extend(maintenance(&url, &key).await);
        checks.extend(dropped_tables(&url, &key).await);
    }
    if platform.postgres.is_some() {
        checks.push(workers(&url, &key).await);
        checks.extend(pipelines(&url, &key).await);
        checks.extend(sandbox(&url, &key).await);
        for kind in ["containers", "databases"] {
            checks.extend(services(&url, &key, kind).await);
        }
    }
    checks
}

/// Reports tables that lie in another namespace's folder, where a key for that namespace reaches them.
async fn exposed_tables(url: &str, key: &Key) -> Vec<Check> {
    let listing = match get(url, "/catalog/v1/nilas/tables?exposed", Some(key)).await {
        Ok(listing) => listing,
        Err(cause) => return vec![Check::skipped("rights", &cause)],
    };
    let mut checks = Vec::new();
    for table in list(&listing["tables"]) {
        let name = Vec::from_iter(list(&table["namespace"]).chain([&table["name"]]).map(text));
        let keys = Vec::from_iter(list(&table["exposed-to"]).map(text));
        let cause = format!("{} has files in another namespace's folder", name.join("."));
        let consequence = format!("These access keys reach them: {}.", keys.join(", "));
        let cure = "Copy the table with CREATE TABLE AS, and purge the original.";
        checks.push(warning("rights", &cause, &consequence, cure));
    }
    checks
}

/// Keeping all snapshots is a valid choice, so the recommendation does not change the exit code.
async fn maintenance(url: &str, key: &Key) -> Vec<Check> {
    const NAME: &str = "maintenance";
    let status = match get(url, "/v1/maintenance", Some(key)).await {
        Ok(status) => status,
        Err(cause) => return vec![Check::skipped(NAME, &cause)],
    };
    let mut causes = Vec::from_iter(list(&status["problems"]).map(text));
    let is_overdue = |table: &&Value| number(&table["overdue_seconds"]) > OVERDUE_SECONDS_MAX;
    for table in list(&status["tables"]).filter(is_overdue).take(TABLES_SHOWN_MAX) {
        let cause = list(&table["held_up_by"]).next().map(text);
        let cause = cause.unwrap_or_else(|| "it waits for other tables".to_owned());
        causes.push(format!("{} is overdue: {cause}", text(&table["table"])));
    }
    let warn =
        |cause: &String| warning(NAME, cause, "Tables grow and get slower.", "See `nilas tables`.");
    let mut checks = Vec::from_iter(causes.iter().map(warn));
    if status["is_on"] == false {
        let advice = "it is off, so tables grow with every commit; platform.maintenance = true is \
            recommended, and expires snapshots after five days, or sooner beyond the newest 1,000";
        checks.push(Check::skipped(NAME, advice));
    } else if checks.is_empty() {
        checks.push(Check::new(NAME, None, "no table is overdue".to_owned()));
    }
    checks.extend(adoption(&status));
    checks
}

/// A table may have been registered only to be read, so this does not change the exit code either.
fn adoption(status: &Value) -> Option<Check> {
    let tables = list(&status["tables"]).filter(|table| table["needs_adoption"] == true);
    let names = Vec::from_iter(tables.map(|table| {
        let levels = list(&table["namespace"]).chain([&table["name"]]);
        quoted(&Vec::from_iter(levels.map(text)).join("."))
    }));
    let shown = &names[..names.len().min(TABLES_SHOWN_MAX)];
    let advice = format!(
        "maintenance leaves out {} that others may use; if no other catalog does, run `nilas catalog adopt {}`",
        counted(names.len() as u64, "table"),
        shown.join(" ")
    );
    (!names.is_empty()).then(|| Check::skipped("ownership", &advice))
}

async fn workers(url: &str, key: &Key) -> Check {
    let cause = match get(url, "/v1/workers", Some(key)).await {
        Ok(status) if status["state"] == "ready" => {
            return Check::new("workers", None, "Postgres is ready".to_owned());
        }
        Ok(status) if status["state"] == "starting" => {
            return Check::skipped("workers", "Postgres is starting");
        }
        Ok(status) => text(&status["message"]),
        Err(cause) => cause,
    };
    let cure = "Make Postgres available, or remove platform.postgres.";
    warning("workers", &cause, "No worker runs.", cure)
}

/// The tables may have moved to another catalog, so the advice does not change the exit code.
async fn dropped_tables(url: &str, key: &Key) -> Option<Check> {
    let space = get(url, "/catalog/v1/nilas/dropped/space", Some(key)).await.ok()?;
    let tables = Some(number(&space["tables"])).filter(|count| *count > 0)?;
    let advice = format!(
        "maintenance leaves {}{} in {}, which may have moved to another catalog; if none has, run \
         `nilas catalog purge --older-than 7d`",
        if space["partial"] == true { "at least " } else { "" },
        crate::output::size_text(number(&space["bytes"])),
        nilas_base::counted(tables, "dropped table"),
    );
    Some(Check::skipped("space", &advice))
}

/// Reports each worker that is stopped, or whose outputs lack something.
async fn pipelines(url: &str, key: &Key) -> Vec<Check> {
    const NAME: &str = "pipelines";
    let listing = match get(url, "/v1/deployments", Some(key)).await {
        Ok(listing) => listing,
        Err(cause) => return vec![Check::skipped(NAME, &cause)],
    };
    let mut checks = Vec::new();
    for deployment in list(&listing["deployments"]) {
        let name = text(&deployment["name"]);
        for state in ["stopped", "incomplete"].into_iter().filter(|it| deployment[it].is_string()) {
            let cause = format!("{name} is {state}: {}", text(&deployment[state]));
            let cure = format!("See `nilas runs {name}`.");
            checks.push(warning(NAME, &cause, "Its outputs may lack rows.", &cure));
        }
    }
    checks
}

async fn sandbox(url: &str, key: &Key) -> Vec<Check> {
    let status = match get(url, "/v1/sandbox", Some(key)).await {
        Ok(status) => status,
        Err(cause) => return vec![Check::skipped("sandbox", &cause)],
    };
    let consequence = if status["isolated"] == true {
        "One worker can take the memory and processors of all others."
    } else {
        "Code that runs without a sandbox can read the platform's keys, and so all data."
    };
    let found = |message: String| {
        let (cause, remedy) =
            message.rsplit_once("; ").unwrap_or((message.as_str(), "see its log"));
        let cure = format!("To change that, {remedy}. Then restart nilas-platform.");
        warning("sandbox", cause, consequence, &cure)
    };
    let mut checks: Vec<Check> = list(&status["warnings"]).map(text).map(found).collect();
    if checks.is_empty() {
        checks.push(Check::new("sandbox", None, "workers are isolated".to_owned()));
    }
    checks
}

/// Reports each container or database that has failed. It wakes none.
async fn services(url: &str, key: &Key, kind: &'static str) -> Vec<Check> {
    let listing = match get(url, &format!("/v1/{kind}"), Some(key)).await {
        Ok(listing) => listing,
        Err(cause) => return vec![Check::skipped(kind, &cause)],
    };
    let mut checks = Vec::new();
    for service in list(&listing[kind]).filter(|it| it["error"].is_string()) {
        let name = text(&service["name"]);
        let cause = format!("{name}: {}", text(&service["error"]));
        let cure = format!("See `nilas logs {name}`.");
        checks.push(warning(kind, &cause, "Its clients may wait or get errors.", &cure));
    }
    let count = list(&listing[kind]).count();
    if checks.is_empty() && count > 0 {
        checks.push(Check::new(kind, None, format!("none of {count} has failed")));
    }
    checks
}

fn warning(name: &'static str, cause: &str, consequence: &str, cure: &str) -> Check {
    let finding = error(format!("{}.", cause.trim_end_matches('.')), consequence, cure);
    Check::found(name, Finding { severity: Severity::Warning, ..finding })
}
