//! Derives from a record what one attempt gets: its command, variables, credentials, and the hosts that it can reach.
//! Nothing here depends on the content of the event, so an event adds no right.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::try_join_all;
use http::Uri;
use nilas_base::UnixMillis;
use nilas_config::Mode;
use nilas_launcher::sandbox::{Mount, Spec};
use nilas_origin::SigningKey;
use nilas_service::access::{PrefixGrant, ScopedSession, bearer_string};
use serde_json::json;

use super::Attempt;
use super::cache::{CODE, INSIDE, PACKAGES, PYTHON_SDK};
use super::runtimes::Runtimes;
use crate::error::{ErrorKind, Result};
use crate::harness::{self, Assignment, Destination, Failure};
use crate::mutation::{self, Mutation};
use crate::record::Network;
use crate::tables::TableName;
use crate::workers::Workers;

/// Credentials are issued before the sandbox starts, and the timeout counts from after that.
const START_ALLOWANCE: Duration = Duration::from_secs(5);
/// The node accepts any region.
const REGION: &str = "us-east-1";
/// The script of the SDK that loads a worker.
const NODE_ENTRY: &str = "node_modules/nilas/src/run.js";

/// Scoped credentials for these tables. Their locations are looked up each time, since a
/// table that is dropped and created again has another.
pub async fn credentials(
    workers: &Workers,
    modes: BTreeMap<&TableName, Mode>,
    subject: &str,
    lifetime: Duration,
) -> Result<SigningKey> {
    let issuer = workers.platform.issuer.as_ref().ok_or_else(|| {
        ErrorKind::Unavailable.error("runs need scoped credentials; set auth.session_secret")
    })?;
    let tables = try_join_all(modes.keys().map(|name| workers.tables.load(name))).await?;
    let mut grants = Vec::new();
    for ((name, mode), table) in modes.into_iter().zip(tables) {
        let table = table.ok_or_else(|| {
            let message = format!("the table {name} no longer exists; create it, or deploy again");
            ErrorKind::NotFound.error(message)
        })?;
        let mut folders = table.folders;
        // A token has little room, and most folders lie within the table's location.
        folders.sort();
        folders.dedup_by(|inner, outer| inner.0 == outer.0 && inner.1.starts_with(&outer.1));
        grants.extend(
            folders.into_iter().map(|(bucket, prefix)| PrefixGrant::new(bucket, prefix, mode)),
        );
    }
    let expires_at = UnixMillis(workers.platform.clock.wall().0 + lifetime.as_millis() as u64);
    let issued = issuer.issue_scoped(&ScopedSession::new(subject, expires_at, grants));
    issued
        .map_err(|error| ErrorKind::InvalidInput.error(format!("cannot grant the tables: {error}")))
}

/// The sandbox and the assignment for the code in the cache entry `entry`.
pub(super) async fn build(
    attempt: &Attempt<'_>,
    entry: &Path,
) -> Result<(Spec, Assignment), Failure> {
    let (workers, record) = (attempt.workers, &attempt.deployed.record);
    let mount = Mount::read_only(entry, INSIDE);
    let root = workers.runner.machine.launcher().await.path_of(&mount).to_owned();
    let (program, arguments) = command(workers.runner.runtimes().await, &root, &record.main)?;
    let lifetime = record.timeout() + START_ALLOWANCE;
    let mut modes: BTreeMap<_, _> =
        record.grants.read.iter().map(|it| (it, Mode::ReadOnly)).collect();
    modes.extend(record.written_tables().map(|name| (name, Mode::ReadWrite)));
    let key = credentials(workers, modes, attempt.subject, lifetime).await?;
    let mut environment = variables(attempt, &root, &key);
    let mut secrets = vec![bearer_string(&key), key.secret_key.clone()];
    secrets.extend(key.session_token.clone());
    for name in &record.secrets {
        let value = workers.secret(name).await?;
        environment.insert(name.clone(), value.clone());
        secrets.push(value);
    }
    let output_bytes_max = workers.platform.config.query.upload_bytes;
    let assignment = Assignment {
        version: harness::VERSION,
        program,
        arguments,
        directory: root.join(CODE),
        environment,
        secrets,
        event: attempt.event.to_owned(),
        outputs: destinations(attempt),
        token: bearer_string(&key),
        output_bytes_max,
        // An output that this limit cuts short is still too large, so it is never committed.
        file_bytes_max: Some(record.memory_bytes.max(output_bytes_max + 1)),
    };
    Ok((sandbox(attempt, mount), assignment))
}

fn command(
    runtimes: &Runtimes,
    root: &Path,
    main: &str,
) -> Result<(PathBuf, Vec<String>), Failure> {
    let path = root.join(CODE).join(main).display().to_string();
    Ok(match main.rsplit_once('.').unwrap_or_default().1 {
        "py" => (runtimes.python()?.into(), vec!["-m".into(), "nilas".into(), path]),
        "js" | "mjs" | "cjs" => {
            (runtimes.node()?.into(), vec![root.join(NODE_ENTRY).display().to_string(), path])
        }
        _ => (path.into(), Vec::new()),
    })
}

impl Attempt<'_> {
    fn sql_url(&self) -> &str {
        self.proxy.unwrap_or(&self.workers.platform.settings.query)
    }

    fn endpoints(&self) -> [(&'static str, String); 3] {
        let platform = &self.workers.platform;
        [
            ("AWS_ENDPOINT_URL", platform.config.query.node.clone()),
            ("NILAS_SQL_ENDPOINT", self.sql_url().to_owned()),
            ("NILAS_PLATFORM_ENDPOINT", self.proxy.map_or_else(|| platform.url(), str::to_owned)),
        ]
    }
}

fn variables(attempt: &Attempt<'_>, root: &Path, key: &SigningKey) -> BTreeMap<String, String> {
    let record = &attempt.deployed.record;
    let outputs: BTreeMap<_, _> =
        record.outputs.iter().map(|(name, it)| (name, &it.table)).collect();
    let mut python_path = format!("{0}/{PYTHON_SDK}:{0}/{PACKAGES}", root.display());
    python_path.extend(record.env.get("PYTHONPATH").map(|own| format!(":{own}")));
    // With a fixed seed, Python's sets have the same order in each attempt.
    let defaults = [("AWS_REGION", REGION), ("PYTHONUNBUFFERED", "1"), ("PYTHONHASHSEED", "0")];
    let fixed = [
        ("PYTHONPATH", python_path),
        ("NILAS_DEPLOYMENT", record.name.clone()),
        ("NILAS_RUN_ID", attempt.run_id.to_string()),
        ("NILAS_ATTEMPT", attempt.number.to_string()),
        ("NILAS_OUTPUTS", json!(outputs).to_string()),
        ("NILAS_KEY_PREFIX", attempt.key_prefix()),
        ("NILAS_TOKEN", bearer_string(key)),
        ("AWS_ACCESS_KEY_ID", key.access_key.clone()),
        ("AWS_SECRET_ACCESS_KEY", key.secret_key.clone()),
        ("AWS_SESSION_TOKEN", key.session_token.clone().unwrap_or_default()),
    ];
    let mut variables =
        BTreeMap::from(defaults.map(|(name, value)| (name.to_owned(), value.to_owned())));
    variables.extend(record.env.clone());
    variables.extend(
        fixed.into_iter().chain(attempt.endpoints()).map(|(name, it)| (name.to_owned(), it)),
    );
    variables
}

fn destinations(attempt: &Attempt<'_>) -> BTreeMap<String, Destination> {
    let has_keys = !mutation::is_planted(Mutation::CommitWithoutKey);
    let mut destinations = BTreeMap::new();
    for (name, output) in &attempt.deployed.record.outputs {
        let segment = attempt.workers.tables.path_segment(&output.table);
        let destination = Destination {
            table: output.table.to_string(),
            url: format!("{}/v1/ingest/{segment}", attempt.sql_url()),
            idempotency_key: has_keys.then(|| attempt.output_key(name)),
        };
        destinations.insert(name.clone(), destination);
    }
    destinations
}

fn sandbox(attempt: &Attempt<'_>, code: Mount) -> Spec {
    let record = &attempt.deployed.record;
    let mut spec = Spec::default();
    spec.mounts.push(code);
    spec.memory_bytes = record.memory_bytes;
    spec.cpu = record.cpu;
    spec.has_host_network = record.network == Network::Host;
    spec.destinations.extend(attempt.endpoints().iter().filter_map(|(_, url)| host_and_port(url)));
    spec.destinations.extend(record.grants.hosts.iter().map(|host| (host.name.clone(), host.port)));
    let bundle = std::env::var("AWS_CA_BUNDLE").ok();
    if let Some(path) = bundle.and_then(|path| share_file(&mut spec, &path)) {
        spec.environment.insert("AWS_CA_BUNDLE".into(), path.clone());
        spec.environment.insert("NODE_EXTRA_CA_CERTS".into(), path);
    }
    spec
}

/// Shows a file in the sandbox, if it exists, and returns its path there.
pub(super) fn share_file(spec: &mut Spec, path: &str) -> Option<String> {
    let path = Path::new(path).canonicalize().ok().filter(|path| path.is_file())?;
    spec.mounts.push(Mount::read_only(&path, &path));
    Some(path.display().to_string())
}

fn host_and_port(url: &str) -> Option<(String, u16)> {
    let url: Uri = url.parse().ok()?;
    let default_port = if url.scheme_str() == Some("https") { 443 } else { 80 };
    Some((url.host()?.to_owned(), url.port_u16().unwrap_or(default_port)))
}
