//! Each item of `[[bucket_group]]`. Its keys are checked and read by the code of `[origin]`, but it inherits
//! no value from there: credentials never reach an endpoint that they were not written for.

use std::sync::Arc;

use nilas_base::Clock;
use nilas_origin::rules::Encryption;
use nilas_origin::{BucketGroup, Origin, OriginSetupError, VendedKeys};

use super::build::{encryption_of, origin_of};
use super::item::Item;
use super::key::BUCKET_GROUPS;
use super::{Config, ConfigError, KeyIndex, SettingId, Settings, size_text, validate};

/// Of `limits.buffer_bytes` for each origin: the least that the key allows for a single one.
const BUFFER_BYTES_PER_ORIGIN_MIN: u64 = 8 << 20;

/// Every group, in order.
pub(super) fn read_all(
    settings: &Settings,
    buffer_bytes: u64,
    errors: &mut Vec<ConfigError>,
) -> Vec<BucketGroup> {
    let mut groups = Vec::new();
    for number in 0..settings.items(BUCKET_GROUPS) {
        match read(&Item { settings, section: BUCKET_GROUPS, number }, &groups) {
            Ok(group) => groups.push(group),
            Err(found) => errors.extend(found),
        }
    }
    let origins = groups.len() as u64 + 1;
    let least = origins * BUFFER_BYTES_PER_ORIGIN_MIN;
    if buffer_bytes < least {
        errors.push(ConfigError::Conflict {
            problem: format!("limits.buffer_bytes is too small for {origins} origins"),
            cure: format!("raise it to {} or more", size_text(least)),
        });
    }
    groups
}

fn read(item: &Item<'_>, earlier: &[BucketGroup]) -> Result<BucketGroup, Vec<ConfigError>> {
    let wrong = |problem: &str, cure: &str| Err(vec![item.wrong(problem, cure)]);
    if !item.is_set("buckets") || item.globs("buckets").is_empty() {
        return wrong("no buckets", "set them to names or patterns, such as [\"lake-*\"]");
    }
    let buckets = item.globs("buckets");
    for taken in earlier.iter().flat_map(|group| &group.buckets) {
        let shadowed = buckets
            .iter()
            .find(|glob| *glob == taken || glob.literal().is_some_and(|name| taken.matches(&name)));
        if let Some(glob) = shadowed {
            let problem = format!("{glob}, which {taken} of an earlier group matches");
            return wrong(&problem, "put the narrower group first, or remove one of them");
        }
    }
    match item.text("kind").as_deref() {
        None => return wrong("no kind", "set it to s3, azure, gcs or local"),
        Some("local") if !item.is_set("path") => return wrong("no path", "set it to a directory"),
        Some(_) => {}
    }
    let settings = as_origin(item);
    let errors = validate::origin::check(&settings, &format!("{BUCKET_GROUPS}.{}", item.number));
    if !errors.is_empty() {
        return Err(errors);
    }
    Ok(BucketGroup { buckets, origin: origin_of(&settings) })
}

impl Config {
    /// Makes the clients of the default origin and of the bucket groups, as one origin.
    pub fn build_origin(
        &self,
        clock: &Clock,
        vended: &VendedKeys,
    ) -> Result<Arc<dyn Origin>, OriginSetupError> {
        nilas_origin::build(
            &self.origin.settings,
            &self.bucket_groups,
            &self.encryption(),
            clock,
            vended,
        )
    }

    /// The encryption that each of [`Config::origins`] asks for.
    pub fn encryption(&self) -> Vec<Encryption> {
        let settings = &self.settings;
        let groups = (0..settings.items(BUCKET_GROUPS)).map(|number| {
            encryption_of(&as_origin(&Item { settings, section: BUCKET_GROUPS, number }))
        });
        let all = std::iter::once(encryption_of(settings)).chain(groups);
        all.map(|it| it.expect("the settings were checked")).collect()
    }
}

/// Default settings with the item's values as their `[origin]`.
fn as_origin(item: &Item<'_>) -> Settings {
    let mut settings = Settings::defaults();
    for key in super::KEYS.iter().filter(|key| key.section == BUCKET_GROUPS) {
        if let (Some(index), Some(given)) =
            (KeyIndex::find("origin", key.name), item.setting(key.name))
        {
            settings.set(SettingId::of(index), given.value.clone(), given.source.clone());
        }
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_of_a_group_is_a_key_of_the_origin_of_the_same_kind() {
        let keys = crate::KEYS.iter();
        for key in keys.filter(|key| key.section == BUCKET_GROUPS && key.name != "buckets") {
            let twin = KeyIndex::find("origin", key.name).expect(key.name).key();
            assert_eq!(format!("{:?}", key.kind), format!("{:?}", twin.kind), "{}", key.name);
        }
    }
}
