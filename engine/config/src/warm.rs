//! What is to be at hand: each item of `[[warm]]`.

use nilas_base::Glob;
use nilas_service::settings::WarmRule;

use super::error::{ConfigError, ConfigWarning};
use super::item::Item;
use super::key::WARM_RULES;
use super::kind::Value;
use super::setting::Settings;
use super::table::{tables, warm};

/// Every rule, in order. Without a catalog none of them could mean a table.
pub(super) fn read_all(
    settings: &Settings,
    has_catalogs: bool,
    errors: &mut Vec<ConfigError>,
) -> Vec<WarmRule> {
    let mut rules = Vec::new();
    for item in Item::all(settings, WARM_RULES) {
        if item.read::<Option<Vec<Glob>>>(warm::tables).is_none_or(|tables| tables.is_empty()) {
            let cure =
                "set them to patterns of catalog.namespace.table, such as [\"lake.sales.*\"]";
            errors.push(item.wrong("no tables", cure));
        } else if !has_catalogs {
            let cure = "add a [[catalog]] section, or remove the rule";
            errors.push(item.wrong("tables, but no catalog is watched", cure));
        } else {
            rules.push(warm(&item));
        }
    }
    rules
}

/// Warns about rules that `tables.warm = false` turns off.
pub(super) fn disabled(settings: &Settings) -> Option<ConfigWarning> {
    let switch = settings.setting(tables::warm)?;
    (settings.items(WARM_RULES) > 0 && switch.value == Value::Boolean(false)).then(|| {
        ConfigWarning {
            problem: format!(
                "[[warm]] has no effect, because tables.warm is false ({})",
                switch.source
            ),
            cure: "set tables.warm = true, or remove the rules".to_owned(),
        }
    })
}
