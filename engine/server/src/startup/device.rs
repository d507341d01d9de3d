//! The cache devices: what a start would do with them, and the start itself. What is on one and whether it can be used is
//! judged by `nilas_shards::device`; here it is put into words, once, where somebody reads them.

use std::path::{Path, PathBuf};

use nilas_cache::metrics::DeviceStatus;
use nilas_config::{Config, size_text};
use nilas_origin::OriginSettings;
use nilas_shards::Finding;
use nilas_shards::device::{
    Access, Content, DeviceError, DevicePlan, DeviceProblem, DeviceProspect, Fresh, OpenDevice,
    check_device, open_device,
};
use nilas_shards::disk::{AreaKind, DeviceId, Layout, Superblock};

use super::{fatal, warning};

/// Looks at the devices; makes and changes nothing.
pub(super) fn probe(config: &Config) -> Vec<Finding> {
    let finding = |(plan, found): (DevicePlan, Result<DeviceProspect, Finding>)| {
        let of_device = found.map_or_else(Some, |found| unused_budget(&plan, &found));
        served_by_an_origin(config, &plan.path).or(of_device)
    };
    survey(config, check_device).into_iter().filter_map(finding).collect()
}

/// What `check` finds of each device. An unusable one is only a warning if the node can start without it.
pub(super) fn survey(
    config: &Config,
    check: fn(&DevicePlan) -> Result<DeviceProspect, DeviceError>,
) -> Vec<(DevicePlan, Result<DeviceProspect, Finding>)> {
    let (plans, mut seen) = (config.device_plans(), Vec::new());
    let distinct = |plan| {
        let found: DeviceProspect = check(plan)?;
        note_id(&mut seen, &found.path, &found.superblock).map(|()| found)
    };
    let found: Vec<_> = plans.iter().map(distinct).collect();
    let has_device = found.iter().any(Result::is_ok);
    let finding = |error: DeviceError| match has_device && error.problem.may_be_failure() {
        true => warning(
            format!("The cache device {} {}.", error.path.display(), error.problem),
            "The node starts without it, on its other devices.",
            error.cure(),
        ),
        false => refused(&error),
    };
    plans.into_iter().zip(found.into_iter().map(|found| found.map_err(finding))).collect()
}

/// Refuses a copy of another device: the journal tells devices apart by their IDs.
fn note_id(
    seen: &mut Vec<(DeviceId, PathBuf)>,
    path: &Path,
    layout: &Superblock,
) -> Result<(), DeviceError> {
    if let Some((_, other)) = seen.iter().find(|(id, _)| *id == layout.device) {
        let problem = DeviceProblem::Duplicate(other.clone());
        return Err(DeviceError { path: path.to_owned(), problem });
    }
    seen.push((layout.device, path.to_owned()));
    Ok(())
}

/// Warns of a budget that a device cannot grow into.
pub(super) fn unused_budget(plan: &DevicePlan, found: &DeviceProspect) -> Option<Finding> {
    let kinds = [
        (AreaKind::Data, "data"),
        (AreaKind::Metadata, "metadata"),
        (AreaKind::Mappings, "mapping"),
    ];
    let unused = kinds.map(|(kind, name)| (plan.unused_bytes(&found.superblock, kind), name));
    let (bytes, name) = unused.into_iter().find(|(bytes, _)| *bytes > 0)?;
    Some(warning(
        format!(
            "The cache device {} cannot grow by the {} that disk.{name}_bytes allows.",
            found.path.display(),
            size_text(bytes)
        ),
        "It keeps its contents and its present size for that budget.",
        "To use the space, wipe the device while the node is stopped.".to_owned(),
    ))
}

pub(super) fn served_by_an_origin(config: &Config, device: &Path) -> Option<Finding> {
    config.origins().find_map(|origin| match origin {
        OriginSettings::LocalDirectory(local) => served_as_object(device, &local.path),
        _ => None,
    })
}

/// What a start would do with each usable device, a sentence.
pub(super) fn prospects(config: &Config) -> Vec<String> {
    let found = survey(config, check_device).into_iter();
    found.filter_map(|(_, found)| Some(prospect(&found.ok()?))).collect()
}

fn prospect(found: &DeviceProspect) -> String {
    let DeviceProspect { path, superblock, content, grown_bytes, access } = found;
    let done = match content {
        Content::Kept if *grown_bytes > 0 => {
            format!("add {} to the cache device", size_text(*grown_bytes))
        }
        Content::Kept => "reuse the cache device".to_owned(),
        Content::Fresh(Fresh::New) => "format the cache device".to_owned(),
        Content::Fresh(why) => format!("erase and reformat (because {why}) the cache device"),
    };
    let layout = layout_text(superblock);
    format!("{done} {} ({layout}), {}", path.display(), access_text(access))
}

/// A configured device, or the failure that the node can start without it for.
pub(crate) type Opened = Result<(OpenDevice, Layout), DeviceError>;

/// Opens each configured device. Fails if one has a problem that a failed drive does not explain.
pub(crate) fn open_each_device(config: &Config) -> Result<Vec<Opened>, DeviceError> {
    let (mut all, mut seen) = (Vec::new(), Vec::new());
    for plan in config.device_plans() {
        match open_device(&plan) {
            Ok((device, layout)) => {
                note_id(&mut seen, &device.path, &device.superblock)?;
                log_opened(&device);
                all.push(Ok((device, layout)));
            }
            Err(error) if error.problem.may_be_failure() => all.push(Err(error)),
            Err(error) => return Err(error),
        }
    }
    Ok(all)
}

/// Returns the devices that are open, and the status of all. Fails if all have failed.
pub(crate) fn usable_devices(
    config: &Config,
    all: Vec<Opened>,
) -> Result<(Vec<OpenDevice>, Vec<DeviceStatus>), DeviceError> {
    let (mut devices, mut statuses, mut failures) = (Vec::new(), Vec::new(), Vec::new());
    for (plan, opened) in config.device_plans().into_iter().zip(all) {
        let number = match opened {
            Ok((device, _)) => {
                devices.push(device);
                Ok(devices.len() - 1)
            }
            Err(error) => {
                let text = error.to_string();
                failures.push(error);
                Err(text)
            }
        };
        let path = plan.path.display().to_string();
        statuses.push(DeviceStatus { path, number, health: Default::default() });
    }
    for error in failures {
        if devices.is_empty() {
            return Err(error);
        }
        tracing::error!("{error}; continuing without it until the next start. {}", error.cure());
    }
    Ok((devices, statuses))
}

fn log_opened(device: &OpenDevice) {
    let OpenDevice { path, superblock, content, access, .. } = device;
    let path = path.display();
    let (layout, access) = (layout_text(superblock), access_text(access));
    match content {
        Content::Kept => tracing::info!("reusing the cache device {path} ({layout}), {access}"),
        Content::Fresh(Fresh::New) => {
            tracing::info!("formatted the cache device {path} ({layout}), {access}");
        }
        Content::Fresh(why) => tracing::warn!(
            "reformatted the cache device {path} ({layout}), {access}: {why}; starting with \
             an empty disk cache"
        ),
    }
    if device.grown_bytes > 0 {
        tracing::info!("added {} to the cache device {path}", size_text(device.grown_bytes));
    }
    if device.is_mended {
        tracing::warn!(
            "one copy of the superblock of the cache device {path} was damaged; restored it \
             from the other copy"
        );
    }
    if device.is_discarded {
        tracing::info!("discarded (TRIM) the previous contents of the cache device {path}");
    }
    warn_of_weakness(device);
}

fn warn_of_weakness(device: &OpenDevice) {
    let path = device.path.display();
    if let Access::Buffered(why) = &device.access {
        tracing::warn!(
            "The cache device {path} is used through the page cache: {why}. The kernel will \
             cache its contents in memory, in addition to the configured budgets. Set \
             disk.path to a directory on ext4 or xfs, or to a block device."
        );
    }
    if !device.is_preallocated {
        tracing::warn!(
            "The cache device {path} is not preallocated, because the filesystem does not \
             support fallocate. Cache writes will fail if the disk fills up. Set disk.path to \
             a directory on ext4 or xfs, or to a block device."
        );
    }
}

fn refused(error: &DeviceError) -> Finding {
    let DeviceError { path, problem } = error;
    let cure = match problem {
        DeviceProblem::Missing => format!("{} Or set disk.path.", error.cure()),
        DeviceProblem::NoRoom { .. } | DeviceProblem::TooSmall { .. } => format!(
            "{} The budgets are disk.data_bytes, disk.metadata_bytes and disk.mapping_bytes.",
            error.cure()
        ),
        _ => error.cure(),
    };
    fatal(
        format!("The cache device {} {problem}.", path.display()),
        "The node does not start without it.",
        cure,
    )
}

/// A file below a bucket's directory is an object, and everybody who may read the bucket may read it.
fn served_as_object(device: &Path, origin: &Path) -> Option<Finding> {
    let (device, origin) = (device.canonicalize().ok()?, origin.canonicalize().ok()?);
    let is_in_bucket = device.starts_with(&origin) && device != origin;
    is_in_bucket.then(|| {
        fatal(
            format!("disk.path {} is inside a bucket directory of origin.path.", device.display()),
            "The cache device would be served as an object.",
            "Set disk.path to a directory outside of origin.path.".to_owned(),
        )
    })
}

fn layout_text(superblock: &Superblock) -> String {
    let bytes = |kind| {
        let areas = superblock.areas.iter().filter(|area| area.kind == kind);
        size_text(areas.map(|area| area.length).sum())
    };
    format!(
        "{}: {} for data, {} for metadata, {} for mappings, in segments of {}",
        size_text(superblock.device_bytes),
        bytes(AreaKind::Data),
        bytes(AreaKind::Metadata),
        bytes(AreaKind::Mappings),
        size_text(u64::from(superblock.segment_bytes))
    )
}

fn access_text(access: &Access) -> String {
    match access {
        Access::Direct => "with O_DIRECT".to_owned(),
        Access::Buffered(why) => format!("through the page cache, because {why}"),
    }
}

#[cfg(test)]
mod tests {
    use nilas_config::{Inputs, Order, load};

    use super::*;

    fn config(arguments: &[String]) -> Config {
        let arguments = ["--shards=1", "--cache.block_bytes=1MiB", "--disk.data_bytes=20MiB"]
            .into_iter()
            .chain(["--disk.metadata_bytes=16MiB", "--disk.mapping_bytes=8MiB"])
            .map(str::to_owned)
            .chain(arguments.iter().cloned());
        let inputs = Inputs { arguments: arguments.collect(), ..Inputs::default() };
        match load(&inputs) {
            Ok(Order::Run { config, .. }) => *config,
            other => panic!("it is right: {other:?}"),
        }
    }

    fn probe(config: &Config) -> Option<Finding> {
        super::probe(config).pop()
    }

    fn prospect(config: &Config) -> Option<String> {
        prospects(config).pop()
    }

    fn flag(name: &str, path: &Path) -> String {
        format!("--{name}={}", path.display())
    }

    fn open_first(config: &Config) -> Result<OpenDevice, DeviceError> {
        Ok(usable_devices(config, open_each_device(config)?)?.0.remove(0))
    }

    #[test]
    fn a_check_says_what_a_start_then_does() {
        let folder = tempfile::tempdir().expect("a temporary directory can be made");
        let config = config(&[flag("disk.path", folder.path())]);
        assert_eq!(probe(&config), None);
        let told = prospect(&config).expect("it could be used");
        let layout =
            "(44MiB: 18MiB for data, 16MiB for metadata, 8MiB for mappings, in segments of 2MiB)";
        assert!(told.starts_with("format the cache device ") && told.contains(layout), "{told}");
        assert_eq!(std::fs::read_dir(folder.path()).expect("it is there").count(), 0);
        let device = open_first(&config).expect("it can be used");
        assert!(told.contains(&device.path.display().to_string()), "{told}");
        let refusal = probe(&config).expect("it is in use").to_string();
        assert!(refusal.contains("is in use by another process"), "{refusal}");
        drop(device);
        let told = prospect(&config).expect("it could be used");
        assert!(told.starts_with("reuse the cache device "), "{told}");
    }

    #[test]
    fn a_missing_directory_is_told_with_its_cure() {
        let folder = tempfile::tempdir().expect("a temporary directory can be made");
        let missing = folder.path().join("missing");
        let config = config(&[flag("disk.path", &missing)]);
        let told = probe(&config).expect("it is missing").to_string();
        for part in ["missing does not exist. The node does not start", "mkdir -p", "disk.path"] {
            assert!(told.contains(part), "{part} is not in {told}");
        }
        assert_eq!(prospect(&config), None);
        open_first(&config).expect_err("it is missing");
        assert!(!missing.exists());
    }

    #[test]
    fn a_device_is_never_an_object_of_the_local_origin() {
        let origin = tempfile::tempdir().expect("a temporary directory can be made");
        let bucket = origin.path().join("bucket");
        std::fs::create_dir(&bucket).expect("it can be made");
        let origin_flag = flag("origin.path", origin.path());
        let told = probe(&config(&[flag("disk.path", &bucket), origin_flag.clone()]));
        let told = told.expect("it is a bucket").to_string();
        assert!(told.contains("would be served as an object"), "{told}");
        assert_eq!(probe(&config(&[flag("disk.path", origin.path()), origin_flag])), None);
    }
}
