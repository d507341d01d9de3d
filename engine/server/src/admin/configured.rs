//! What the admin port takes from the configuration; replaced at each reload.

use std::collections::BTreeMap;
use std::sync::RwLockReadGuard;

use nilas_base::Secret;
use nilas_config::Config;
use serde_json::{Value, json};

use super::{AdminState, QueryProcess};

pub(super) struct Configured {
    /// `/admin/config`: the values in force, with `pending` where a restart would change one.
    pub(super) page: Value,
    pub(super) token: Option<Secret>,
    pub(super) query: Option<QueryProcess>,
    pub(super) reload: ReloadStatus,
}

impl Configured {
    pub(super) fn new(config: &Config, reload: ReloadStatus) -> Configured {
        let mut page = config.effective_json();
        for (key, pending) in &reload.restart_required {
            if page[key].is_null() {
                page[key] = json!({"value": null, "source": "default"});
            }
            page[key]["pending"] = pending.clone();
        }
        let token = config.server.admin_token.clone();
        Configured { page, token, query: QueryProcess::of(config), reload }
    }
}

impl AdminState {
    pub(crate) fn reconfigure(&self, config: &Config, reload: &ReloadStatus) {
        *self.configured.write().expect("no holder panics") =
            Configured::new(config, reload.clone());
    }

    /// The token that the port accepts.
    pub(super) fn token(&self) -> Secret {
        self.configured().token.clone().unwrap_or_else(|| self.generated_token.clone())
    }

    pub(super) fn has_configured_token(&self) -> bool {
        self.configured().token.is_some()
    }

    pub(super) fn configured(&self) -> RwLockReadGuard<'_, Configured> {
        self.configured.read().expect("no holder panics")
    }
}

/// The outcome of the reloads so far.
#[derive(Clone, Debug, Default, serde::Serialize)]
pub(crate) struct ReloadStatus {
    /// Reloads that were applied.
    pub succeeded: u64,
    /// Reloads that were rejected.
    pub failed: u64,
    /// Why the last one was rejected, if it was.
    pub error: Option<String>,
    /// Changed keys that are not in force, each with the value that a restart would give it.
    pub restart_required: BTreeMap<String, Value>,
}
