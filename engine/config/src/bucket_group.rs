//! Each item of `[[bucket_group]]`. Its keys are checked and read by the code of `[origin]`, but it inherits
//! no value from there: credentials never reach an endpoint that they were not written for.

use std::sync::Arc;

use nilas_base::{Clock, Glob};
use nilas_origin::rules::Encryption;
use nilas_origin::{BucketGroup, Origin, OriginSetupError, VendedKeys};

use super::item::Item;
use super::key::BUCKET_GROUPS;
use super::table::{bucket_group, encryption, origin_settings};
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
    for item in Item::all(settings, BUCKET_GROUPS) {
        match read(&item, &groups) {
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
    let buckets = item.read::<Option<Vec<Glob>>>(bucket_group::buckets).unwrap_or_default();
    if buckets.is_empty() {
        return wrong("no buckets", "set them to names or patterns, such as [\"lake-*\"]");
    }
    for taken in earlier.iter().flat_map(|group| &group.buckets) {
        let shadowed = buckets
            .iter()
            .find(|glob| *glob == taken || glob.literal().is_some_and(|name| taken.matches(&name)));
        if let Some(glob) = shadowed {
            let problem = format!("{glob}, which {taken} of an earlier group matches");
            return wrong(&problem, "put the narrower group first, or remove one of them");
        }
    }
    match item.text(bucket_group::kind).as_deref() {
        None => return wrong("no kind", "set it to s3, azure, gcs or local"),
        Some("local") if !item.is_set(bucket_group::path) => {
            return wrong("no path", "set it to a directory");
        }
        Some(_) => {}
    }
    let settings = as_origin(item);
    let errors = validate::origin::check(&settings, &format!("{BUCKET_GROUPS}.{}", item.number));
    if !errors.is_empty() {
        return Err(errors);
    }
    Ok(BucketGroup { buckets, origin: origin_settings(&settings) })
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
            &self.encryption,
            clock,
            vended,
        )
    }
}

/// The encryption of `[origin]` and of each group, from settings that were validated.
pub(super) fn encryption_of_origins(settings: &Settings) -> Vec<Encryption> {
    let groups = Item::all(settings, BUCKET_GROUPS).map(|item| encryption(&as_origin(&item)));
    let all = std::iter::once(encryption(settings)).chain(groups);
    all.map(|it| it.expect("the settings were checked")).collect()
}

/// Default settings with the item's values as their `[origin]`.
fn as_origin(item: &Item<'_>) -> Settings {
    let mut settings = Settings::defaults();
    for key in KeyIndex::of_section(BUCKET_GROUPS) {
        if let (Some(index), Some(given)) = (key.in_section("origin"), item.setting(key)) {
            settings.set(SettingId::of(index), given.value.clone(), given.source.clone());
        }
    }
    settings
}
