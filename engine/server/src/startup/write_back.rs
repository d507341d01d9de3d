//! The write-back store at startup: what a start would do with it, and the start itself.
//! `target` finds and locks it, `content` recognises and formats it, `space` allocates it and turns on `O_DIRECT`,
//! `unused` tells whether it may be formatted again, `place` whether it may be a copy, and `problem` has the messages.
//! Everything here blocks.

mod content;
mod place;
mod problem;
mod space;
mod target;
#[cfg(test)]
mod tests;
mod unused;

use std::path::PathBuf;

use nilas_base::{Clock, MIB, random_bytes};
use nilas_config::{Config, WriteBackConfig, size_text};
use nilas_ec::StoreId;
use nilas_ec::store::Superblock;
use nilas_origin::{OriginSettings, Routes, VendedKeys};
use nilas_shards::device::Access;
use nilas_shards::{File, Finding};
use sha2::{Digest, Sha256};

use super::warning;
use place::Place;
use problem::{Problem, failed};
pub use target::STORE_FILE_NAME;
use target::Target;

/// A shard's buffers for batches and stripes.
const SHARD_BYTES: u64 = 24 * MIB;
/// Bytes of the store for each byte of its index.
const STORE_BYTES_PER_INDEX_BYTE: u64 = 1000;
/// The logs' live records take an eighth of the store's size, up to this.
const LOG_BYTES_MAX: u64 = 256 * MIB;

/// What a start would do with the store.
pub(super) struct Prospect {
    path: PathBuf,
    superblock: Superblock,
    is_new: bool,
    pub(super) warnings: Vec<Finding>,
}

impl Prospect {
    /// The action, as in "it would …".
    pub(super) fn action(&self) -> String {
        let (path, size) = (self.path.display(), size_text(self.superblock.bytes));
        match self.is_new {
            true => format!("format the write-back store {path} ({size})"),
            false => {
                format!("reuse the write-back store {path} ({size}, ID {})", self.superblock.store)
            }
        }
    }
}

/// The memory that write-back takes beside the budgets.
pub(super) fn memory_bytes(config: &Config) -> u64 {
    let Some(WriteBackConfig { bytes, .. }) = &config.write_back else { return 0 };
    let buffers = SHARD_BYTES * u64::from(config.server.shard_count);
    buffers + bytes / STORE_BYTES_PER_INDEX_BYTE + (bytes / 8).min(LOG_BYTES_MAX)
}

/// Examines the store, if one is configured, and changes nothing. `is_held` says that the running node has its lock.
pub(super) fn check(config: &Config, is_held: bool) -> Option<Result<Prospect, Finding>> {
    let own = config.write_back.as_ref()?;
    Some(with_target(config, own, |target, wanted, ids| {
        let file = if is_held { Some(target.open_to_read()?) } else { target.open_existing()? };
        let renews_id = renews_id(config) && !is_held;
        let existing = file
            .as_ref()
            .map(|it| content::recognise(it, &wanted, ids, renews_id))
            .transpose()?
            .flatten();
        let (is_new, wanted_bytes) = (existing.is_none(), wanted.bytes);
        let superblock = existing.unwrap_or(wanted);
        let place = file.map_or_else(|| target.open_directory(), Ok)?;
        space::check(&place, superblock.bytes)?;
        let mut warnings = Vec::from_iter(resized(target, &superblock, wanted_bytes));
        warnings.extend(buffered(target, space::expected_access(&place)));
        Ok(Prospect { path: target.path.clone(), superblock, is_new, warnings })
    }))
}

/// Opens and locks the store, and formats it if it is blank, or unused and either made for other settings or a member's.
/// The lock lasts while a clone of the file is open. A store that moves together with its local origin has no place.
pub(crate) fn open(
    config: &Config,
    own: &WriteBackConfig,
) -> Result<(File, Superblock, Option<Place>), Finding> {
    with_target(config, own, |target, wanted, ids| {
        let file = target.open()?;
        let existing = content::recognise(&file, &wanted, ids, renews_id(config))?;
        let (is_new, wanted_bytes) = (existing.is_none(), wanted.bytes);
        let superblock = existing.unwrap_or(wanted);
        space::check(&file, superblock.bytes)?;
        if is_new {
            target.restrict(&file)?;
            let is_replaced = content::has_superblock(&file);
            content::begin_formatting(&file)?;
            if is_replaced {
                // The old superblock must be gone before the file is shorter than it says.
                target.sync(&file)?;
                space::shrink(&file, superblock.bytes)?;
                tracing::info!(
                    "the write-back store {} has never held data; formatting it again",
                    target.path.display()
                );
            }
        }
        let is_allocated = space::allocate(&file, superblock.bytes)?;
        // Also for an existing store: a killed process may have left writes that were never synced.
        target.sync(&file)?;
        if is_new {
            content::finish_formatting(&file, &superblock)?;
        }
        let warnings = [
            resized(target, &superblock, wanted_bytes),
            buffered(target, space::use_direct_io(&file)?),
            (!is_allocated).then(|| sparse(target)),
        ];
        warnings.iter().flatten().for_each(|finding| tracing::warn!("{finding}"));
        let (path, size) = (target.path.display(), size_text(superblock.bytes));
        let done = if is_new { "formatted" } else { "reusing" };
        tracing::info!("{done} the write-back store {path} ({size}, ID {})", superblock.store);
        let place = (superblock.cluster == ids.absolute).then(|| Place::of(&file));
        let place = place.transpose().map_err(failed("inspected"))?;
        Ok((File::from(file), Superblock { cluster: ids.absolute, ..superblock }, place))
    })
}

/// Whether an unused store gets a new ID. Members may have started from one machine image, and their IDs must differ.
fn renews_id(config: &Config) -> bool {
    config.cluster.is_some()
}

/// Calls `work` with the store's location and the superblock that a new store would get.
fn with_target<T>(
    config: &Config,
    own: &WriteBackConfig,
    work: impl FnOnce(&Target, Superblock, &ClusterIds) -> Result<T, Problem>,
) -> Result<T, Finding> {
    let target = Target::find(&own.path).map_err(|problem| problem.finding(&own.path))?;
    let run = || {
        if is_served(config, &target) {
            return Err(Problem::Served);
        }
        let id = StoreId(u64::from_le_bytes(random_bytes().map_err(failed("given a random ID"))?));
        let shards = config.server.shard_count;
        let ids = ClusterIds::of(config, own)?;
        work(&target, Superblock::new(id, ids.stored, own.bytes, shards), &ids)
    };
    run().map_err(|problem| problem.finding(&target.path))
}

/// Identifies the layout object. It leaves out the other origins, so that bucket groups can be added and removed.
struct ClusterIds {
    /// By the origin's address. Members compare this one.
    absolute: [u8; 16],
    /// What a new store records. If both the store and a local origin have relative paths, it leaves out the working
    /// directory, so that they can be moved together.
    stored: [u8; 16],
    /// By each relative path of a local origin. Such a store stays valid however the paths are written later.
    relative: Vec<[u8; 16]>,
}

impl ClusterIds {
    fn of(config: &Config, own: &WriteBackConfig) -> Result<ClusterIds, Problem> {
        let number = Routes::new(&config.bucket_groups).origin_of(&own.layout_bucket);
        let settings = config.origins().nth(number).expect("routes lead to configured origins");
        let origin = nilas_origin::build_one(settings, &Clock::system(), &VendedKeys::default())
            .map_err(|error| Problem::Origin(error.to_string()))?;
        let id = |origin: &[u8]| -> [u8; 16] {
            let digest = Sha256::new_with_prefix("write-back\n")
                .chain_update(origin)
                .chain_update(format!("{}/{}", own.layout_bucket, own.layout_key))
                .finalize();
            digest[..16].try_into().expect("a SHA-256 has 32 bytes")
        };
        let absolute = id(&origin.id());
        let mut ids = ClusterIds { absolute, stored: absolute, relative: Vec::new() };
        if let OriginSettings::LocalDirectory(local) = settings {
            let path = std::path::absolute(&local.path);
            let path = path.map_err(|error| Problem::Origin(error.to_string()))?;
            let written = local.path.strip_prefix(".").unwrap_or(&local.path);
            for suffix in path.ancestors().filter_map(|base| path.strip_prefix(base).ok()) {
                let relative = id(format!("{}\n", suffix.display()).as_bytes());
                ids.relative.push(relative);
                if suffix == written && own.path.is_relative() {
                    ids.stored = relative;
                }
            }
        }
        Ok(ids)
    }

    fn has(&self, id: [u8; 16]) -> bool {
        id == self.absolute || self.relative.contains(&id)
    }
}

/// Whether the store would be an object of a local origin.
fn is_served(config: &Config, target: &Target) -> bool {
    let Ok(directory) = target.directory() else { return false };
    config.origins().any(|origin| {
        let OriginSettings::LocalDirectory(local) = origin else { return false };
        local
            .path
            .canonicalize()
            .is_ok_and(|root| directory.starts_with(&root) && directory != root)
    })
}

fn resized(target: &Target, superblock: &Superblock, wanted_bytes: u64) -> Option<Finding> {
    let (path, size) = (target.path.display(), size_text(superblock.bytes));
    (superblock.bytes != wanted_bytes).then(|| {
        warning(
            format!("The write-back store {path} has {size}, which differs from write_back.bytes."),
            "It keeps its size, because it has been in use.",
            "Restore the setting, or resize the store: run `nilas cluster drain` on this node (or \
             `nilas write-back drain` and stop it), then delete the store."
                .to_owned(),
        )
    })
}

fn buffered(target: &Target, access: Access) -> Option<Finding> {
    let Access::Buffered(why) = access else { return None };
    Some(warning(
        format!("The write-back store {} cannot use O_DIRECT: {why}.", target.path.display()),
        "Its content takes memory that the budgets do not count, and acknowledged writes last only \
         as long as that filesystem does.",
        "Set write_back.path to a file on ext4 or xfs, or to a block device.".to_owned(),
    ))
}

fn sparse(target: &Target) -> Finding {
    let path = target.path.display();
    warning(
        format!("The filesystem of the write-back store {path} does not support fallocate."),
        "The store fails if the disk fills up.",
        "Set write_back.path to a file on ext4 or xfs, or to a block device.".to_owned(),
    )
}
