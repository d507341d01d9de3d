//! Builds an origin from its settings, and wraps it with counters and any simulated latency.

use std::sync::Arc;

use nilas_base::Clock;

use super::cloud::CloudOrigin;
use super::router::{Member, Router};
use super::{
    Latency, LocalDirectory, Observed, Origin, OriginSettings, Routes, S3Relay, VendedKeys,
};
use crate::BucketGroup;
use crate::rules::Encryption;

/// Why an origin could not be built, and how to fix it, in one sentence.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct OriginSetupError(String);

/// Builds the configured origins and combines them into one. A local directory must exist and be
/// writable. An S3 endpoint is not contacted yet: see [`Origin::probe`]. The node's own reads may
/// use the keys in `vended`. `encryption` has one entry for each origin, in the order in which
/// [`Routes`] numbers them.
pub fn build(
    default: &OriginSettings,
    groups: &[BucketGroup],
    encryption: &[Encryption],
    clock: &Clock,
    vended: &VendedKeys,
) -> Result<Arc<dyn Origin>, OriginSetupError> {
    let member = |index: usize, settings: &OriginSettings| {
        let encryption = encryption.get(index).cloned().unwrap_or_default();
        let is_s3 = matches!(settings, OriginSettings::S3(_));
        build_member(settings, encryption, clock, vended).map(|origin| Member { origin, is_s3 })
    };
    let mut members = vec![member(0, default)?];
    for (number, group) in groups.iter().enumerate() {
        let placed = |error| OriginSetupError(format!("bucket_group.{number}: {error}"));
        members.push(member(number + 1, &group.origin).map_err(placed)?);
    }
    let origin: Arc<dyn Origin> = match &members[..] {
        [only] => Arc::clone(&only.origin),
        _ => Arc::new(Router { routes: Routes::new(groups), members, clock: clock.clone() }),
    };
    Ok(Arc::new(Observed::new(origin, clock.clone())))
}

/// Builds one origin, without counters.
pub fn build_one(
    settings: &OriginSettings,
    clock: &Clock,
    vended: &VendedKeys,
) -> Result<Arc<dyn Origin>, OriginSetupError> {
    build_member(settings, Encryption::default(), clock, vended)
}

fn build_member(
    settings: &OriginSettings,
    encryption: Encryption,
    clock: &Clock,
    vended: &VendedKeys,
) -> Result<Arc<dyn Origin>, OriginSetupError> {
    let origin: Arc<dyn Origin> = match settings {
        OriginSettings::S3(settings) => {
            let relay = S3Relay::new(settings, clock.clone()).map_err(OriginSetupError)?;
            Arc::new(relay.with_lent(vended.clone()).with_encryption(encryption))
        }
        OriginSettings::Cloud(settings) => {
            Arc::new(CloudOrigin::new(settings, clock.clone()).map_err(OriginSetupError)?)
        }
        OriginSettings::LocalDirectory(settings) => {
            let directory = LocalDirectory::open(&settings.path, clock.clone());
            let directory = Arc::new(directory.map_err(OriginSetupError)?);
            if settings.first_byte_latency.is_zero() {
                directory
            } else {
                Arc::new(Latency::new(directory, settings.first_byte_latency))
            }
        }
    };
    Ok(origin)
}
