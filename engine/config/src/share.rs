//! Checks the items of `[[share]]`.

use nilas_base::Glob;
use nilas_service::settings::SHARE_RULES_MAX;

use super::error::ConfigError;
use super::item::Item;
use super::key::{CATALOGS, KeyIndex, SHARES, WARM_RULES};
use super::kind::{DECIMAL_SCALE, Value};
use super::setting::Settings;
use super::table::{share, warm};

/// 100 %, as a [`Value::Decimal`]. Sums are compared in these units, in which they are exact.
const WHOLE: u64 = 100 * DECIMAL_SCALE as u64;

pub(super) fn check(settings: &Settings, errors: &mut Vec<ConfigError>) {
    let count = settings.items(SHARES);
    if count > SHARE_RULES_MAX {
        return errors.push(ConfigError::Conflict {
            problem: format!(
                "there are {count} [[share]] rules, and the limit is {SHARE_RULES_MAX}"
            ),
            cure: "list several tables in one rule".to_owned(),
        });
    }
    errors.extend(Item::all(settings, SHARES).filter_map(|item| check_item(&item)));
    let guaranteed: u64 =
        Item::all(settings, SHARES).map(|it| decimal(&it, share::guaranteed_percent)).sum();
    let sum = format!("the values of share.guaranteed_percent add up to {}", percent(guaranteed));
    if guaranteed > WHOLE {
        errors.push(ConfigError::Conflict {
            problem: format!("{sum}, which is more than the whole cache"),
            cure: "lower them until they add up to at most 100".to_owned(),
        });
    } else if guaranteed == WHOLE && Item::all(settings, WARM_RULES).any(|it| it.read(warm::pin)) {
        errors.push(ConfigError::Conflict {
            problem: format!("{sum}, which leaves nothing for the [[warm]] rules with pin = true"),
            cure: "lower them by the size of the pinned data, or remove pin".to_owned(),
        });
    }
}

fn check_item(item: &Item<'_>) -> Option<ConfigError> {
    let Some(name) = item.text(share::name) else {
        return Some(item.wrong("no name", "set one, such as \"dashboards\""));
    };
    let mut earlier = Item::all(item.settings, SHARES).take(item.number);
    if earlier.any(|other| other.text(share::name).as_ref() == Some(&name)) {
        let problem = format!("the name {name:?}, like an earlier rule");
        return Some(item.wrong(&problem, "rename it, or list the tables of both in one rule"));
    }
    let has_tables = !item.read::<Vec<Glob>>(share::tables).is_empty();
    if !has_tables && item.read::<Vec<Glob>>(share::objects).is_empty() {
        let cure = "set tables = [\"lake.sales.*\"], or objects = [\"bucket/sales/**\"]";
        return Some(item.wrong("neither tables nor objects", cure));
    }
    if has_tables && item.settings.items(CATALOGS) == 0 {
        let cure = "add a [[catalog]] section, or set objects = [\"bucket/sales/**\"] instead";
        return Some(item.wrong("tables, but no catalog is watched", cure));
    }
    let (guaranteed, max) =
        (decimal(item, share::guaranteed_percent), decimal(item, share::max_percent));
    if guaranteed > max {
        let (guaranteed, max) = (percent(guaranteed), percent(max));
        let problem = format!("guaranteed_percent = {guaranteed}, above its max_percent = {max}");
        return Some(item.wrong(&problem, "lower the guarantee or raise the maximum"));
    }
    None
}

fn decimal(item: &Item<'_>, key: KeyIndex) -> u64 {
    match item.value(key) {
        Some(Value::Decimal(billionths)) => *billionths,
        _ => key.misread(),
    }
}

fn percent(billionths: u64) -> f64 {
    billionths as f64 / DECIMAL_SCALE
}

#[cfg(test)]
mod tests {
    use crate::tests::attempt;

    fn rule(name: &str, more: &str) -> String {
        format!("[[share]]\nname = '{name}'\nobjects = ['s3://lake/{name}/**']\n{more}\n")
    }

    #[test]
    fn guarantees_may_add_up_to_exactly_the_whole_cache() {
        let parts = [("a", "33.3"), ("b", "33.3"), ("c", "33.4\nmax_percent = 50")];
        let file = parts.map(|(name, it)| rule(name, &format!("guaranteed_percent = {it}")));
        let shares = attempt(&file.concat(), &[], &[]).load().unwrap().shares;
        let limits: Vec<_> =
            shares.iter().map(|it| (it.guaranteed_percent, it.max_percent)).collect();
        assert_eq!(limits, [(33.3, None), (33.3, None), (33.4, Some(50.0))]);
        assert!(shares[0].objects[0].matches("lake/a/data/1.parquet"));
    }

    #[test]
    fn impossible_rules_are_refused_with_what_to_change() {
        let sixty = "guaranteed_percent = 60";
        let pin = "[[catalog]]\nname = 'l'\nurl = 'http://a'\n[[warm]]\ntables = ['*']\npin = true";
        for (file, expected) in [
            (rule("a", sixty) + &rule("b", sixty), "add up to 120, which is more than the whole"),
            (rule("a", "guaranteed_percent = 101"), "share.0.guaranteed_percent"),
            (rule("a", "max_percent = -1"), "share.0.max_percent"),
            (rule("a", "guaranteed_percent = 100") + pin, "leaves nothing for the [[warm]] rules"),
            (rule("a", "guaranteed_percent = 9\nmax_percent = 8"), "above its max_percent = 8"),
            (rule("a", "") + &rule("a", ""), "share.1 has the name \"a\", like an earlier rule"),
            (rule("a", "tables = ['l.*']"), "no catalog is watched"),
            ("[[share]]\nname = 'a'".to_owned(), "neither tables nor objects"),
            ("[[share]]\nmax_percent = 1".to_owned(), "no name"),
            ((0..65).map(|it| rule(&format!("r{it}"), "")).collect(), "the limit is 64"),
        ] {
            let error = attempt(&file, &[], &[]).load().map(drop).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
