//! Secrets by file: `key_file` is resolved into `key` before anything else reads the settings.

use super::credential::read_file;
use super::{ConfigError, KeyIndex, Kind, SettingId, Settings, Source, Value};

/// Reads every such file. Errors never contain a file's content.
pub(super) fn resolve(settings: &mut Settings, errors: &mut Vec<ConfigError>) {
    let mut resolved = Settings::default();
    for (id, setting) in settings.iter() {
        let (Some(target), Value::Path(path)) = (target(*id), &setting.value) else { continue };
        let conflict = |problem: String, cure: &str| ConfigError::Conflict {
            problem: format!("{} {problem}", setting.source.place(*id)),
            cure: cure.to_owned(),
        };
        if let Some(other) = settings.get(target) {
            let problem = format!("and {} are both set", other.source.place(target));
            errors.push(conflict(problem, "keep one of them"));
            continue;
        }
        let source = Source::File { path: path.clone(), line: 1 };
        let kind = target.key.key().kind;
        let parse = |text: String| match kind {
            Kind::Headers => {
                super::headers::parse_lines(&text).map(Value::Headers).map_err(|found| {
                    let problem = format!("names {}, which has {found}", path.display());
                    conflict(problem, "write one `Name: value` on each line")
                })
            }
            _ => kind.parse_text(&text).map_err(|_| {
                let problem = format!("names {}, which is empty or malformed", path.display());
                conflict(problem, "put only the value there, on one line")
            }),
        };
        match read_file(path).map(parse) {
            Ok(Ok(value)) => resolved.set(target, value, source),
            Ok(Err(error)) => errors.push(error),
            Err(cause) => {
                let problem = format!("cannot be read: {cause}");
                errors.push(conflict(
                    problem,
                    "name a UTF-8 text file that the node's user can read",
                ));
            }
        }
    }
    settings.overlay(resolved);
}

/// Whether this value was read from a file of its own.
pub(super) fn is_resolved(settings: &Settings, id: SettingId) -> bool {
    settings.iter().any(|(other, _)| target(*other) == Some(id))
}

/// The setting whose value is in the file that `id` names.
pub(super) fn target(id: SettingId) -> Option<SettingId> {
    let key = Some(id.key.key()).filter(|key| key.is_value_file)?;
    Some(SettingId { key: KeyIndex::find(key.section, key.name.strip_suffix("_file")?)?, ..id })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_secret_has_a_file_key_and_every_file_key_a_target() {
        for index in KeyIndex::all() {
            let key = index.key();
            let has_file = KeyIndex::find(key.section, &format!("{}_file", key.name)).is_some();
            assert!(has_file || !matches!(key.kind, Kind::Secret), "{}", key.dotted());
            assert_eq!(
                target(SettingId::of(index)).is_some(),
                key.is_value_file,
                "{}",
                key.dotted()
            );
        }
    }
}
