//! Applies `platform.sandbox`, and reports what this machine cannot enforce, in the log and at `GET /v1/sandbox`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use axum::extract::State;
use axum::routing::get;
use axum::{Json, Router};
use nilas_config::{KeyIndex, SandboxMode, SettingId, Settings, Source, Value};
use nilas_launcher::sandbox::Launcher;
use serde_json::json;
use tokio::sync::OnceCell;

use crate::shared::Context;
use crate::shared::caller::Admin;
use crate::shared::platform::Platform;

const UNCONFINED: &str =
    "workers run without a sandbox, and can use the network and all files of the platform's user";
const REMEDY: &str = "install runc, and run the platform as root or allow user namespaces";
const WAIVER: &str =
    "set platform.sandbox to off, which lets workers and their packages read the platform's keys";
const UNLIMITED: &str = "the memory, CPU and processes of workers are not limited, because the \
    platform cannot create cgroups; run it as root, or run nilas-platform as the only process of a \
    systemd unit with Delegate=yes";

pub(super) struct Machine {
    mode: SandboxMode,
    pub(super) plain: Launcher,
    /// The launcher of sandboxes, or why there is none.
    isolated: OnceCell<Result<Launcher, String>>,
    /// What a sandbox must not show, even within a system directory.
    pub(super) private_paths: Vec<PathBuf>,
}

impl Machine {
    /// Fails only if the mode is `required`, and nothing could run. By default, a machine without sandboxes still
    /// serves the catalog, and refuses deployments.
    pub(super) async fn new(platform: &Platform, directory: &Path) -> Result<Arc<Self>, String> {
        let plain = Launcher::new(directory)
            .map_err(|it| format!("cannot use {} (platform.path): {it}", directory.display()))?;
        let mode = platform.settings.sandbox;
        let private_paths = private_paths(&platform.config.settings);
        let machine = Arc::new(Self { mode, plain, isolated: OnceCell::new(), private_paths });
        if mode == SandboxMode::Required && platform.settings.kubernetes_namespace.is_none() {
            machine.launcher().await?;
        }
        let reporting = Arc::clone(&machine);
        tokio::spawn(async move {
            if let Some(warning) = reporting.warning().await {
                tracing::warn!("{warning}");
            }
        });
        Ok(machine)
    }

    /// Fails if there is no sandbox, unless the operator has chosen to do without.
    pub(super) async fn launcher(&self) -> Result<&Launcher, String> {
        if self.mode == SandboxMode::Off {
            return Ok(&self.plain);
        }
        self.isolated().await.as_ref().map_err(|cause| {
            format!(
                "no sandbox can be started ({cause}); {REMEDY}, or use the placement kubernetes, or \
                 {WAIVER}; then restart the platform"
            )
        })
    }

    async fn isolated(&self) -> &Result<Launcher, String> {
        self.isolated.get_or_init(|| self.plain.isolated()).await
    }

    /// The remedy follows the last semicolon, where `nilas doctor` looks for it.
    async fn warning(&self) -> Option<String> {
        if self.mode == SandboxMode::Off {
            return Some(format!(
                "{UNCONFINED}, because platform.sandbox is off; remove that setting, {REMEDY}"
            ));
        }
        match self.isolated().await {
            Ok(launcher) => (!launcher.has_limits()).then(|| UNLIMITED.to_owned()),
            Err(cause) => Some(format!(
                "workers, containers and databases are refused on this machine, because no sandbox \
                 can be started ({cause}); {REMEDY}, or {WAIVER}"
            )),
        }
    }
}

/// The configuration file and every path that it names, except for public certificates.
fn private_paths(settings: &Settings) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for key in KeyIndex::all() {
        let name = key.key().name;
        let is_public = name.ends_with("ca_bundle") || name == "certificate";
        let items = 0..settings.items(key.key().section);
        for setting in items.filter_map(|item| settings.get(SettingId { item, key })) {
            if let Source::File { path, .. } = &setting.source {
                paths.push(path.clone());
            }
            if let (Value::Path(path), false) = (&setting.value, is_public) {
                paths.push(path.clone());
            }
        }
    }
    paths.sort();
    paths.dedup();
    paths
}

pub(crate) fn routes() -> Router<Arc<Context>> {
    Router::new().route("/v1/sandbox", get(report))
}

async fn report(_: Admin, State(context): State<Arc<Context>>) -> Json<serde_json::Value> {
    let machine = &context.runner.machine;
    let (launcher, warning) = (machine.launcher().await.ok(), machine.warning().await);
    Json(json!({
        "mode": format!("{:?}", machine.mode).to_lowercase(),
        "isolated": launcher.is_some_and(Launcher::is_isolated),
        "limits": launcher.is_some_and(Launcher::has_limits),
        "warnings": warning.as_slice(),
    }))
}
