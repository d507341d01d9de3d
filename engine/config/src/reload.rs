//! Which keys a running node can change, and the configuration that results from a reload: new
//! values for those keys, the old ones for the rest. Applying it is `nilas_engine::reload`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use super::key::{BUCKET_GROUPS, CREDENTIALS, SHARES, WARM_RULES};
use super::table::{bucket_group, cluster, origin, server, tls};
use super::{
    Config, ConfigErrors, Inputs, Key, KeyIndex, SettingId, Settings, Source, Value, build,
    effective, value_file,
};

impl Key {
    /// Whether a reload applies a change of it.
    pub(crate) fn is_reloadable(&self) -> bool {
        self.reloads || matches!(self.section, CREDENTIALS | SHARES | WARM_RULES)
    }
}

impl Config {
    /// This configuration with every value of `wanted` that can change at run time, validated again.
    pub fn reloaded(&self, wanted: &Config, inputs: &Inputs) -> Result<Config, ConfigErrors> {
        let (old, new) = (&self.settings, &wanted.settings);
        let mut merged = Settings::default();
        merged.shards_auto_max = old.shards_auto_max;
        for id in ids(old, new) {
            let takes_new = value(old, id) == value(new, id) || can_change(id, old, new);
            if let Some(setting) = if takes_new { new.get(id) } else { old.get(id) } {
                merged.set(id, setting.value.clone(), setting.source.clone());
            }
        }
        build::config(merged, inputs)
    }

    /// The keys whose values differ in `other`, each with its value there, secrets hidden.
    /// `[query]`, `[search]` and `[platform]` are left out, because they do not affect the node.
    pub fn differences(&self, other: &Config) -> BTreeMap<String, serde_json::Value> {
        let (old, new) = (&self.settings, &other.settings);
        let changed = ids(old, new).into_iter().filter(|id| value(old, *id) != value(new, *id));
        let changed =
            changed.filter(|id| !matches!(id.key.key().section, "query" | "search" | "platform"));
        let changed = changed.filter(|id| !(is_derived(old, *id) && is_derived(new, *id)));
        changed.map(|id| (id.dotted(), value(new, id).map(effective::json_value).into())).collect()
    }

    /// The configuration file and the secret files that it was read from.
    pub fn files(&self, inputs: &Inputs) -> Vec<PathBuf> {
        let secrets = self.settings.iter().filter_map(|(id, setting)| match &setting.value {
            Value::Path(path)
                if id.key.key().is_value_file || id.key.key().section == CREDENTIALS =>
            {
                Some(path.clone())
            }
            _ => None,
        });
        let flag = super::flag::parse(&inputs.arguments, &mut Vec::new()).file;
        let cluster = self.cluster.as_ref().map(|cluster| cluster.secret_file.clone());
        secrets.chain(cluster).chain(super::file_path(inputs, flag)).collect()
    }
}

fn can_change(id: SettingId, old: &Settings, new: &Settings) -> bool {
    let key = id.key.key();
    let siblings = |other: KeyIndex| {
        let sibling = other.in_section(key.section).map(|key| SettingId { key, ..id });
        [old, new].map(|settings| value(settings, sibling?))
    };
    let stays_set = |other| siblings(other).iter().all(Option::is_some);
    let is_same = |other| matches!(siblings(other), [old, new] if old == new);
    key.is_reloadable()
        && match key.section {
            // A truncated file must not open the admin port.
            "server" if value_file::target(id).unwrap_or(id).key == server::admin_token => {
                siblings(server::admin_token)[1].is_some()
            }
            "tls" => stays_set(tls::certificate),
            "cluster" => stays_set(cluster::listen),
            // Keys that were written for another origin must not be sent to the running one.
            "origin" | BUCKET_GROUPS => {
                stays_set(origin::access_key)
                    && is_same(origin::endpoint)
                    && is_same(bucket_group::buckets)
            }
            _ => true,
        }
}

/// Whether a limit is unset, so that it changes only because other settings do.
fn is_derived(settings: &Settings, id: SettingId) -> bool {
    let unset = settings.get(id).filter(|it| it.source == Source::Default);
    unset.is_some_and(|it| matches!(it.value, Value::Size(_) | Value::Count(_)))
}

fn ids(old: &Settings, new: &Settings) -> BTreeSet<SettingId> {
    old.iter().chain(new.iter()).map(|(id, _)| *id).collect()
}

fn value(settings: &Settings, id: SettingId) -> Option<&Value> {
    settings.get(id).map(|setting| &setting.value)
}
