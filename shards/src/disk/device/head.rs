//! Decides what happens to a device's existing content. It is kept if its layout suits the plan
//! (see `growth`), and reformatted if it is a Nilas cache with another layout. A device that holds
//! foreign data, or was formatted by a newer version, is never modified.

use std::fmt;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};

use super::error::failed;
use super::target::Kind;
use super::{DevicePlan, DeviceProblem, growth};
use crate::disk::format::{AreaKind, HEAD_BYTES, Layout, Superblock, Unreadable};

/// Whether a device's existing content is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    Kept,
    /// The device is formatted, and so is empty.
    Fresh(Fresh),
}

/// Why a device is formatted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fresh {
    /// The device was blank.
    New,
    /// Both copies of the superblock are damaged or from an older format version.
    Unreadable(Unreadable),
    /// The device ends before its last area does.
    Short,
    /// The segment size, in bytes, changed.
    Segments { had: u32, wanted: u32 },
    /// The block size, in bytes, changed.
    Blocks { had: u32, wanted: u32 },
    /// The sizes of the areas changed.
    Budgets,
}

impl fmt::Display for Fresh {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fresh::New => f.write_str("it was empty"),
            Fresh::Unreadable(why) => write!(f, "its superblock cannot be used: {why}"),
            Fresh::Short => f.write_str("it is shorter than its superblock says"),
            Fresh::Segments { had, wanted } => {
                write!(f, "its segments have {had} bytes, and the budgets now require {wanted}")
            }
            Fresh::Blocks { had, wanted } => {
                write!(f, "its blocks have {had} bytes, and cache.block_bytes is now {wanted}")
            }
            Fresh::Budgets => f.write_str("it was formatted for different disk budgets"),
        }
    }
}

/// The decision about a device's content.
pub(super) struct ContentDecision {
    pub(super) content: Content,
    /// The resulting layout.
    pub(super) layout: Layout,
    /// Bytes that are added to a device that is kept.
    pub(super) grown_bytes: u64,
    /// Whether one copy of a kept superblock is unreadable or differs from the other.
    pub(super) is_mended: bool,
}

/// `wanted` is the plan's layout for an empty device.
pub(super) fn decide(
    file: &File,
    kind: Kind,
    plan: &DevicePlan,
    wanted: Layout,
) -> Result<ContentDecision, DeviceProblem> {
    let (head, device_bytes) = read_head(file)?;
    let found = decode(&head);
    let was_cleared = found.as_ref().is_ok_and(Layout::is_cleared);
    let fresh = |why: Fresh| {
        let (content, mut layout) = (Content::Fresh(why), wanted.clone());
        // Formatting leaves the former records where they are.
        if why == Fresh::New || was_cleared {
            layout.cleared_bytes = Layout::ALL_CLEARED;
        }
        Ok(ContentDecision { content, layout, grown_bytes: 0, is_mended: false })
    };
    match found {
        Ok(found) => match kept_or_pooled(file, plan, &found, &wanted) {
            Err(why) => fresh(why),
            Ok(_) if device_bytes < found.superblock.device_bytes => fresh(Fresh::Short),
            Ok(layout) => Ok(ContentDecision {
                content: Content::Kept,
                grown_bytes: layout.superblock.device_bytes - found.superblock.device_bytes,
                layout,
                is_mended: has_bad_copy(&head),
            }),
        },
        Err(Unreadable::UnknownArea(kind)) => Err(DeviceProblem::UnknownArea(kind)),
        Err(why @ Unreadable::Version(version)) if why.is_of_newer() => {
            Err(DeviceProblem::Newer(version))
        }
        Err(Unreadable::Foreign) if head.iter().all(|byte| *byte == 0) => fresh(Fresh::New),
        Err(Unreadable::Foreign) => Err(match kind {
            Kind::BlockDevice => DeviceProblem::Foreign,
            Kind::File => DeviceProblem::ForeignFile,
        }),
        Err(why) => fresh(Fresh::Unreadable(why)),
    }
}

/// The layout with which a device's content is kept, or why there is none.
fn kept_or_pooled(
    file: &File,
    plan: &DevicePlan,
    found: &Layout,
    wanted: &Layout,
) -> Result<Layout, Fresh> {
    if !found.is_pooled() && !wanted.is_pooled() && found.shards() == plan.shards {
        let kept = kept_layout(file, plan, &found.superblock, &wanted.superblock)?;
        let has_grown_fully = |kind| plan.unused_bytes(&kept, kind) == 0;
        if has_grown_fully(AreaKind::Data) && has_grown_fully(AreaKind::Metadata) {
            let mut layout = Layout::from(kept);
            layout.cleared_bytes = found.cleared_bytes;
            return Ok(layout);
        }
    }
    let (had, wanted) = (found.superblock.block_bytes, wanted.superblock.block_bytes);
    if had != wanted {
        return Err(Fresh::Blocks { had, wanted });
    }
    plan.pool(found).ok_or(Fresh::Budgets)
}

/// Like [`kept_or_pooled`], for a device that has separate areas for each of the plan's shards.
fn kept_layout(
    file: &File,
    plan: &DevicePlan,
    found: &Superblock,
    wanted: &Superblock,
) -> Result<Superblock, Fresh> {
    match difference(found, wanted) {
        None => Ok(found.clone()),
        Some(why @ (Fresh::Segments { .. } | Fresh::Budgets)) => {
            let needs_larger_journal = plan.unused_bytes(found, AreaKind::Mappings) > 0
                && growth::has_void_journal(file, found);
            plan.grow(found).filter(|_| !needs_larger_journal).ok_or(why)
        }
        Some(why) => Err(why),
    }
}

/// Returns as much of the head as exists, and the size of the device.
fn read_head(mut file: &File) -> Result<(Vec<u8>, u64), DeviceProblem> {
    let device_bytes = file.seek(SeekFrom::End(0)).map_err(failed("measured"))?;
    let mut head = Vec::with_capacity(HEAD_BYTES as usize);
    file.rewind()
        .and_then(|()| file.take(HEAD_BYTES).read_to_end(&mut head))
        .map_err(failed("read"))?;
    Ok((head, device_bytes))
}

fn decode(head: &[u8]) -> Result<Layout, Unreadable> {
    let [first, second] = copies(head);
    Layout::of_copies(first, second)
}

fn has_bad_copy(head: &[u8]) -> bool {
    let [first, second] = copies(head).map(Superblock::decode);
    first.is_err() || first != second
}

fn copies(head: &[u8]) -> [&[u8]; 2] {
    Superblock::COPIES_AT.map(|at| head.get(at as usize..).unwrap_or_default())
}

/// The first difference between two layouts.
fn difference(found: &Superblock, wanted: &Superblock) -> Option<Fresh> {
    let (had, now) = (found.block_bytes, wanted.block_bytes);
    if had != now {
        return Some(Fresh::Blocks { had, wanted: now });
    }
    let (had, now) = (found.segment_bytes, wanted.segment_bytes);
    if had != now {
        return Some(Fresh::Segments { had, wanted: now });
    }
    let is_same = found.areas == wanted.areas && found.device_bytes == wanted.device_bytes;
    (!is_same).then_some(Fresh::Budgets)
}
