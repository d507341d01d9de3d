//! Opens a cache device: a file or raw block device with an area of each kind for each shard. This
//! module locates and locks the device, formats it if necessary, preallocates it, and tests
//! `O_DIRECT`. All of that is blocking, and happens only at startup.
//!
//! `layout` computes the sizes of the areas, and `head` decides whether existing content is kept.

mod clearing;
mod direct;
mod discard;
mod error;
mod growth;
mod head;
mod layout;
#[cfg(test)]
mod loop_tests;
mod pooling;
mod room;
mod target;
#[cfg(test)]
mod tests;

use std::fs::File as StdFile;
use std::io::Read;
use std::path::PathBuf;

pub use clearing::{clear_further, note_uncleared};
pub use error::{DeviceError, DeviceProblem};
pub use head::{Content, Fresh};
pub use layout::{SHARDS_MAX, area_budget_min};
pub use pooling::shared_budget_min;
pub use room::allocate_file;
pub use target::FILE_NAME;

use crate::File;
use crate::disk::format::{DeviceId, Layout, Superblock};
use head::ContentDecision;
use target::Target;

pub const DEVICES_MAX: usize = 16;

/// The requested configuration of a cache device. Each budget covers all shards, and is never
/// exceeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DevicePlan {
    /// A directory, whose file `nilas.cache` is used, or a block device.
    pub path: PathBuf,
    pub shards: u16,
    /// Bytes for the data stores' blocks, and for the head that holds the superblock.
    pub data_bytes: u64,
    /// Bytes for blocks of the metadata stores.
    pub metadata_bytes: u64,
    /// Bytes for mappings, tombstones and purges.
    pub mapping_bytes: u64,
    /// A block's length, a power of two.
    pub block_bytes: u64,
}

/// Whether I/O bypasses the page cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Access {
    /// With `O_DIRECT`.
    Direct,
    /// Through the page cache. The string is the reason, as a clause for a log message.
    Buffered(String),
}

impl Access {
    pub fn is_direct(&self) -> bool {
        *self == Access::Direct
    }
}

/// An open device. It is locked against other processes for as long as a clone of its file is open.
#[derive(Debug)]
pub struct OpenDevice {
    /// The file, or the block device.
    pub path: PathBuf,
    /// Open for reading and writing.
    pub file: File,
    pub superblock: Superblock,
    pub content: Content,
    /// Bytes that were added to a kept device because its budgets grew.
    pub grown_bytes: u64,
    /// Whether one copy of the superblock was damaged, and was restored from the other.
    pub is_mended: bool,
    pub access: Access,
    /// Whether the device's previous content was discarded (TRIM).
    pub is_discarded: bool,
    /// Whether all space is allocated, so that no write can find the disk full.
    pub is_preallocated: bool,
}

/// What [`open_device`] would do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeviceProspect {
    /// The file, or the block device.
    pub path: PathBuf,
    /// The layout. Its ID is random if the device would be formatted.
    pub superblock: Superblock,
    pub content: Content,
    /// Bytes that would be added to a kept device.
    pub grown_bytes: u64,
    /// The expected access mode, as far as it can be determined without writing.
    pub access: Access,
}

/// Opens the device, and formats it if it is new or has an incompatible layout. A change of the
/// shard count alone keeps the content. The returned layout determines what each shard may write.
/// Unless it [serves](Layout::serves) the plan's shards, the journals must be divided first.
///
/// # Errors
/// The device was not formatted and cannot be used. The error says why, and what to change.
pub fn open_device(plan: &DevicePlan) -> Result<(OpenDevice, Layout), DeviceError> {
    let target = Target::find(&plan.path)?;
    open_target(&target, plan).map_err(|problem| target.error(problem))
}

fn open_target(target: &Target, plan: &DevicePlan) -> Result<(OpenDevice, Layout), DeviceProblem> {
    let wanted = plan.format(random_id()?)?;
    let file = target.open()?;
    let ContentDecision { content, layout, grown_bytes, is_mended } =
        head::decide(&file, target.kind, plan, wanted)?;
    let superblock = layout.superblock.clone();
    let is_preallocated = room::take(&file, target.kind, superblock.device_bytes)?;
    let access = direct::write_head(&file, target.kind, &layout)?;
    let is_fresh = content != Content::Kept;
    let is_discarded = is_fresh && discard::discard_areas(&file, target.kind, &superblock);
    let (path, file) = (target.path.clone(), File::from(file));
    let device = OpenDevice {
        path,
        file,
        superblock,
        content,
        grown_bytes,
        is_mended,
        access,
        is_discarded,
        is_preallocated,
    };
    Ok((device, layout))
}

/// A dry run of [`open_device`], which creates and changes nothing.
///
/// # Errors
/// Those of [`open_device`] that can be detected without writing.
pub fn check_device(plan: &DevicePlan) -> Result<DeviceProspect, DeviceError> {
    let target = Target::find(&plan.path)?;
    check_target(&target, plan, Target::open_existing).map_err(|problem| target.error(problem))
}

/// Like [`check_device`], for the device of a running node. It is opened read-only and not
/// locked.
///
/// # Errors
/// Those of [`check_device`], except that the device is in use.
pub fn check_device_in_use(plan: &DevicePlan) -> Result<DeviceProspect, DeviceError> {
    let target = Target::find(&plan.path)?;
    check_target(&target, plan, |target| target.open_to_read().map(Some))
        .map_err(|problem| target.error(problem))
}

fn check_target(
    target: &Target,
    plan: &DevicePlan,
    open: fn(&Target) -> Result<Option<StdFile>, DeviceProblem>,
) -> Result<DeviceProspect, DeviceProblem> {
    let wanted = plan.format(random_id()?)?;
    let path = target.path.clone();
    let Some(file) = open(target)? else {
        let (folder, wanted) = (target.folder()?, wanted.superblock);
        room::check(&folder, target.kind, wanted.device_bytes)?;
        let access = direct::of_filesystem(&folder, target.kind);
        let content = Content::Fresh(Fresh::New);
        return Ok(DeviceProspect { path, superblock: wanted, content, grown_bytes: 0, access });
    };
    let ContentDecision { content, layout, grown_bytes, .. } =
        head::decide(&file, target.kind, plan, wanted)?;
    let superblock = layout.superblock;
    room::check(&file, target.kind, superblock.device_bytes)?;
    let access = direct::turn_on(&file, target.kind);
    Ok(DeviceProspect { path, superblock, content, grown_bytes, access })
}

/// A new ID for each formatting, so that data from another device or an earlier format fails
/// verification.
fn random_id() -> Result<DeviceId, DeviceProblem> {
    let mut id = [0; 16];
    let read = StdFile::open("/dev/urandom").and_then(|mut source| source.read_exact(&mut id));
    read.map_err(error::failed("given a random id from /dev/urandom"))?;
    Ok(DeviceId(id))
}
