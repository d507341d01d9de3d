//! Every setting that takes patterns. [`normalise`] rewrites the forms whose meaning is plain, such as `s3://lake`.
//! [`check`] reports the patterns that still cannot match. Those stay in their list, because an empty list can mean all.

mod form;
#[cfg(test)]
mod tests;

use std::path::Path;

use nilas_base::Glob;

use super::error::{ConfigError, ConfigWarning};
use super::kind::quoted;
use super::table::{bucket_group, buckets, cache, catalog, credentials, origin, share, warm};
use super::{KeyIndex, SettingId, Settings, Source, Value, list};
use form::{Flaw, Names, Subject};

/// What the patterns of a key are matched against.
fn subject(key: KeyIndex) -> Subject {
    match key {
        buckets::allow
        | buckets::read_only
        | buckets::public
        | bucket_group::buckets
        | credentials::buckets => Subject::Bucket,
        cache::immutable_globs | share::objects => Subject::Object,
        catalog::include | catalog::exclude => Subject::Table,
        warm::tables | share::tables => Subject::CatalogTable,
        warm::partitions => Subject::Partition,
        _ => unreachable!("{key} takes patterns, but has no subject"),
    }
}

/// Replaces each pattern that cannot match by its plain meaning, if it has one.
pub(super) fn normalise(settings: &mut Settings) {
    let names = names(settings);
    let mut rewritten = Settings::default();
    for (id, setting) in settings.iter() {
        let Value::Globs(globs) = &setting.value else { continue };
        // Only the exact form makes a bucket public: a line that had no effect must not expose data after an upgrade.
        if id.key == buckets::public {
            continue;
        }
        let meanings = globs.iter().map(Glob::to_string).flat_map(|text| {
            // For the same reason `[]` does not become the empty list, which grants a credential every bucket.
            let meaning = subject(id.key).meaning(&text, &names);
            meaning
                .filter(|it| !it.is_empty() || id.key != credentials::buckets)
                .unwrap_or(vec![text])
        });
        let value = Value::Globs(meanings.map(|text| Glob::new(&text)).collect());
        rewritten.set(*id, value, setting.source.clone());
    }
    settings.overlay(rewritten);
}

/// A flawed pattern is an error if it leaves a bucket unprotected or the node with nothing to serve, else a warning.
pub(super) fn check(settings: &Settings, errors: &mut Vec<ConfigError>) -> Vec<ConfigWarning> {
    let names = names(settings);
    let mut warnings = Vec::new();
    for (id, setting) in settings.iter() {
        let (flaws, is_fatal) = match &setting.value {
            // Compose and Helm set a variable to nothing where its value is missing.
            Value::Globs(globs)
                if globs.is_empty()
                    && id.key == buckets::read_only
                    && matches!(setting.source, Source::Variable(_)) =>
            {
                let problem =
                    "is empty and overrides the file, so no bucket is read-only".to_owned();
                let cure = "list the buckets or unset the variable".to_owned();
                (vec![(String::new(), Flaw { problem, cure })], false)
            }
            Value::Globs(globs) => {
                let flaws = flaws(*id, globs, &names);
                let serves_nothing = id.key == buckets::allow && flaws.len() == globs.len();
                (flaws, serves_nothing || id.key == buckets::read_only)
            }
            Value::Names(prefixes) if id.key == credentials::prefixes => {
                let flaw = |text: &String| Some((text.clone(), form::prefix_flaw(text)?));
                (prefixes.iter().filter_map(flaw).collect(), false)
            }
            _ => continue,
        };
        for (text, Flaw { problem, cure }) in flaws {
            let problem = format!("{}: {} {problem}", setting.source.place(*id), quoted(&text));
            match is_fatal {
                true => errors.push(ConfigError::Conflict { problem, cure }),
                false => warnings.push(ConfigWarning { problem, cure }),
            }
        }
    }
    warnings
}

fn flaws(id: SettingId, globs: &[Glob], names: &Names) -> Vec<(String, Flaw)> {
    let subject = subject(id.key);
    let flawed = |text: String| {
        let mut flaw = subject.flaw(&text, names)?;
        if let Some(meaning) = subject.meaning(&text, names) {
            flaw.cure = match &meaning[..] {
                [] => "remove the setting".to_owned(),
                patterns => format!("write {:?}", patterns.join(",")),
            };
        }
        Some((text, flaw))
    };
    globs.iter().map(Glob::to_string).filter_map(flawed).collect()
}

fn names(settings: &Settings) -> Names {
    let mut names = Names::default();
    for (id, setting) in settings.iter() {
        match (id.key, &setting.value) {
            (catalog::name, Value::Text(name)) => names.catalogs.push(name.clone()),
            (origin::path | bucket_group::path, Value::Path(path)) => {
                names.directories.push(path.clone());
            }
            _ => {}
        }
    }
    names
}

/// Whether a local origin has a bucket that matches. Its buckets are directories, which may have any name.
fn matches_a_directory(root: &Path, pattern: &str) -> bool {
    let glob = Glob::new(pattern);
    let mut entries = root.read_dir().into_iter().flatten().flatten();
    entries.any(|entry| {
        let name = entry.file_name();
        name.to_str().is_some_and(|name| !name.starts_with('.') && glob.matches(name))
    })
}
