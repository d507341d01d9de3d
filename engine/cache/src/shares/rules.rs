//! Finds the share of an object: that of the first rule which names its table or matches its path.
//!
//! An object's table is the one that lists it. If none does, as before the commit of a new file, it is the table in whose
//! folder the object lies.

use nilas_base::HashMap;
use nilas_service::settings::ShareRule;
use nilas_shards::share::{ShareId, ShareLimits};

use crate::object::identity::NameRef;

/// What [`Rules`] are made from.
#[derive(Default)]
pub(super) struct Sources {
    rules: Vec<(ShareId, ShareRule)>,
    last_number: u8,
    tables: Vec<(String, Vec<String>)>,
    has_all_tables: bool,
}

/// The rules, with the folders of their tables.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Rules {
    rules: Vec<Rule>,
    /// The index of a rule, by `bucket/path/`.
    folders: HashMap<String, usize>,
    /// Whether a rule may name tables that are not known yet.
    pub(super) lacks_tables: bool,
}

#[derive(Debug, PartialEq)]
pub(super) struct Rule {
    pub(super) share: ShareId,
    pub(super) settings: ShareRule,
    pub(super) table_count: usize,
}

impl Sources {
    /// A rule keeps its number for as long as it keeps its name, so cached blocks stay in their share when rules are
    /// reordered. Numbers are reused as late as possible, since blocks without a mapping keep theirs.
    pub(super) fn set_rules(&mut self, rules: Vec<ShareRule>) {
        let before = std::mem::take(&mut self.rules);
        for rule in rules {
            let known = before.iter().find(|(_, old)| old.name == rule.name);
            let share = known.map_or_else(|| self.unused_share(&before), |(share, _)| *share);
            self.rules.push((share, rule));
        }
    }

    fn unused_share(&mut self, before: &[(ShareId, ShareRule)]) -> ShareId {
        let is_unused = |number: &u8| {
            before.iter().chain(&self.rules).all(|(share, _)| *share != ShareId::new(*number))
        };
        let numbers = (1..=u8::MAX).cycle().skip(self.last_number.into()).take(u8::MAX.into());
        let number = numbers.into_iter().find(is_unused).expect("there are far fewer rules");
        self.last_number = number;
        ShareId::new(number)
    }

    pub(super) fn set_tables(&mut self, tables: Vec<(String, Vec<String>)>, all: bool) {
        self.tables = tables;
        // A table that is created later has no data on the device.
        self.has_all_tables |= all;
    }

    pub(super) fn resolve(&self) -> Rules {
        let rule =
            |(share, settings): (ShareId, ShareRule)| Rule { share, settings, table_count: 0 };
        let names_tables = self.rules.iter().any(|(_, rule)| !rule.tables.is_empty());
        let mut resolved = Rules {
            rules: self.rules.iter().cloned().map(rule).collect(),
            folders: HashMap::default(),
            lacks_tables: names_tables && !self.has_all_tables,
        };
        for (table, folders) in &self.tables {
            let Some(position) = resolved.position_of_table(table) else { continue };
            resolved.rules[position].table_count += 1;
            for folder in folders {
                let first = resolved.folders.entry(folder.clone()).or_insert(position);
                *first = position.min(*first);
            }
        }
        resolved
    }
}

impl Rules {
    pub(super) fn iter(&self) -> impl Iterator<Item = &Rule> {
        self.rules.iter()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// The limits for data.
    pub(super) fn limits(&self) -> ShareLimits {
        self.limits_with(|rule| rule.max_percent)
    }

    /// The limits for metadata. It has no maximums, because warming would fetch again whatever they evict.
    pub(super) fn metadata_limits(&self) -> ShareLimits {
        self.limits_with(|_| None)
    }

    fn limits_with(&self, max_percent: impl Fn(&ShareRule) -> Option<f64>) -> ShareLimits {
        self.iter().fold(ShareLimits::default(), |limits, Rule { share, settings, .. }| {
            let max = max_percent(settings).map(|percent| percent / 100.0);
            limits.with(*share, settings.guaranteed_percent / 100.0, max)
        })
    }

    /// The share of an object, given the table that lists it.
    pub(super) fn share_of(&self, name: NameRef<'_>, table: Option<&str>) -> ShareId {
        let path = [name.bucket, name.key].join("/");
        let by_table = match table {
            Some(table) => self.position_of_table(table),
            None if self.folders.is_empty() => None,
            None => {
                path.rmatch_indices('/').find_map(|(at, _)| self.folders.get(&path[..=at])).copied()
            }
        };
        let first = self.iter().enumerate().find(|(position, rule)| {
            by_table == Some(*position) || rule.settings.objects.iter().any(|it| it.matches(&path))
        });
        first.map_or(ShareId::NONE, |(_, rule)| rule.share)
    }

    fn position_of_table(&self, table: &str) -> Option<usize> {
        self.iter().position(|rule| rule.settings.tables.iter().any(|glob| glob.matches(table)))
    }
}

#[cfg(test)]
mod tests {
    use nilas_base::Glob;

    use super::*;

    fn rule(name: &str, tables: &str, objects: &str) -> ShareRule {
        let globs = |text: &str| text.split_whitespace().map(Glob::new).collect();
        let mut rule = ShareRule::default();
        (rule.name, rule.tables, rule.objects) = (name.to_owned(), globs(tables), globs(objects));
        rule
    }

    #[test]
    fn the_first_rule_that_matches_a_table_or_a_path_decides() {
        let mut sources = Sources::default();
        let today = rule("today", "", "b/sales/data/today/*");
        sources.set_rules(vec![today, rule("sales", "l.sales.*", ""), rule("b", "", "b/**")]);
        assert!(sources.resolve().lacks_tables);
        sources.set_tables(vec![("l.sales.orders".into(), vec!["b/sales/".into()])], true);
        let rules = sources.resolve();
        for (bucket, key, table, expected) in [
            ("b", "sales/data/today/1", Some("l.sales.orders"), 1),
            ("b", "sales/data/uncommitted", None, 2),
            ("other", "imported", Some("l.sales.orders"), 2),
            ("b", "sales/nested/data/1", Some("l.other.nested"), 3),
            ("b", "sales2/data/1", None, 3),
            ("other", "sales/data/1", None, 0),
        ] {
            assert_eq!(rules.share_of(NameRef { bucket, key }, table).index(), expected, "{key}");
        }
        assert!(!rules.lacks_tables);
    }

    #[test]
    fn a_name_keeps_its_number_through_any_number_of_reloads() {
        let (mut sources, mut last) = (Sources::default(), ShareId::NONE);
        sources.set_rules(vec![rule("kept", "", "a/**")]);
        for reload in 0..600 {
            sources
                .set_rules(vec![rule(&reload.to_string(), "", "b/**"), rule("kept", "", "a/**")]);
            let [(new, _), (kept, _)] = &sources.rules[..] else { panic!("two rules") };
            assert!(kept.index() == 1 && new.index() > 1 && *new != last);
            last = *new;
        }
    }
}
