//! The global allocator, and the only `unsafe` code of this crate. It never unwinds, which would be undefined behaviour.
//! Each block is followed by a tag of four bytes with its owner and its place, so whoever frees it credits the right
//! account. Small blocks come from mimalloc. Large ones are mappings of their own, which grow without a copy and return
//! to the system at once. Those that find no room are mappings of deleted files, which the kernel can write out.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::CString;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::ptr::null_mut;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use mimalloc::MiMalloc;

use super::accounts::{self, NOBODY, OWNERS_MAX, Owner};
use super::limits::{self, Room};

const TAG_BYTES: usize = size_of::<Owner>();
/// The places of a block, as the high bits of its tag.
const HEAP: Owner = 0;
const MAPPING: Owner = OWNERS_MAX;
const FILE: Owner = 2 * OWNERS_MAX;
/// The alignment of a mapping.
const PAGE_BYTES: usize = 4096;
/// Room for two of the largest arrays of strings.
const FILES_BYTES_MAX: u64 = 4 << 30;
/// What a file counts as, at least. This keeps their number far below the kernel's limit of mappings.
const FILE_BYTES_MIN: usize = 256 << 10;
const PAUSE_MICROSECONDS: u32 = 10_000;
/// After so many pauses, a thread counts as stalled.
const PAUSES_MAX: usize = 50;
/// An option's number in mimalloc.h, and its default.
const MI_OPTION_ARENA_RESERVE: libc::c_int = 23;
const MI_ARENA_RESERVE_KIB: libc::c_long = 1 << 20;

/// From this size on, a block is a mapping.
static MAPPING_BYTES_MIN: AtomicUsize = AtomicUsize::new(32 << 20);
static FILES_DIRECTORY: OnceLock<CString> = OnceLock::new();
static FILES_BYTES_LEFT: AtomicUsize = AtomicUsize::new(0);

// SAFETY: these are the signatures in mimalloc.h. They may be called on any thread, and ignore an unknown option.
unsafe extern "C" {
    safe fn mi_collect(force: bool);
    safe fn mi_option_get(option: libc::c_int) -> libc::c_long;
    safe fn mi_option_set(option: libc::c_int, value: libc::c_long);
}

/// Saves address space, for a process that has a limit of it. mimalloc never unmaps the regions that it reserves, and
/// could leave no room for a thread's stack. So it reserves no further one, and large blocks use the first one too.
pub(super) fn save_address_space() {
    MAPPING_BYTES_MIN.store(usize::MAX, Relaxed);
    if mi_option_get(MI_OPTION_ARENA_RESERVE) == MI_ARENA_RESERVE_KIB {
        mi_option_set(MI_OPTION_ARENA_RESERVE, 0);
    }
}

/// Returns mimalloc's free memory to the system now, and not after its usual delay.
pub(super) fn release_free_memory() {
    mi_collect(true);
}

/// Lets blocks that find no room in memory take up to `bytes_max` in `directory`, unless that is in memory too.
pub(crate) fn overflow_to(directory: &Path, bytes_max: u64) {
    let Ok(directory) = CString::new(directory.as_os_str().as_bytes()) else { return };
    // SAFETY: the path ends with a null byte, and `statfs` is plain data for which zeros are valid.
    let is_on_disk = unsafe {
        let mut facts: libc::statfs = std::mem::zeroed();
        libc::statfs(directory.as_ptr(), &raw mut facts) == 0
            && i128::from(facts.f_type) != i128::from(libc::TMPFS_MAGIC)
    };
    if is_on_disk && FILES_DIRECTORY.set(directory).is_ok() {
        FILES_BYTES_LEFT.store(bytes_max.min(FILES_BYTES_MAX) as usize, Relaxed);
    }
}

/// Whether the directory given to [`overflow_to`] is on a disk.
pub(crate) fn spills_to_disk() -> bool {
    FILES_DIRECTORY.get().is_some()
}

/// mimalloc, with accounts and limits.
pub(crate) struct Allocator;

// SAFETY: every block has `TAG_BYTES` more than its caller knows of, and the tag says which of `MiMalloc` and `munmap`
// frees it. Mappings are aligned to a page, and are used only for layouts that ask for no more.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        allocate(layout, false)
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        allocate(layout, true)
    }

    // SAFETY: the caller passes a block of ours with its layout, so the tag follows it, and `with_tag` has accepted
    // the padded layout before.
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let (size, padded_size) = (layout.size(), layout.size() + TAG_BYTES);
        let tag = unsafe { block.add(size).cast::<Owner>().read_unaligned() };
        let (owner, place) = (tag % OWNERS_MAX, tag - tag % OWNERS_MAX);
        if place == HEAP {
            let padded = unsafe { Layout::from_size_align_unchecked(padded_size, layout.align()) };
            unsafe { MiMalloc.dealloc(block, padded) };
        } else {
            // SAFETY: the block is a whole mapping of this size.
            unsafe { libc::munmap(block.cast(), padded_size) };
        }
        if place == FILE {
            FILES_BYTES_LEFT.fetch_add(padded_size.max(FILE_BYTES_MIN), Relaxed);
        } else {
            credit(owner, size);
        }
    }

    // SAFETY: the caller passes a block of ours with its layout, and a size that is valid for its alignment.
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        let new_layout = unsafe { Layout::from_size_align_unchecked(new_size, layout.align()) };
        let mut moved = unsafe { resize(block, layout, new_layout) };
        if moved.is_null() {
            moved = allocate(new_layout, false);
            if !moved.is_null() {
                // SAFETY: the blocks are distinct, and both have at least as many bytes.
                unsafe {
                    moved.copy_from_nonoverlapping(block, layout.size().min(new_size));
                    self.dealloc(block, layout);
                }
            }
        }
        moved
    }
}

fn with_tag(layout: Layout) -> Option<Layout> {
    Layout::from_size_align(layout.size() + TAG_BYTES, layout.align()).ok()
}

fn usual_place(padded: Layout) -> Owner {
    let is_large = padded.size() >= MAPPING_BYTES_MIN.load(Relaxed);
    if is_large && padded.align() <= PAGE_BYTES { MAPPING } else { HEAP }
}

fn credit(owner: Owner, size: usize) {
    let bytes = -size.cast_signed();
    if !accounts::count_locally(owner, bytes) {
        accounts::count(owner, bytes);
    }
}

/// Returns null only outside of a query. Rust aborts the process at a null, so a query waits instead.
fn allocate(layout: Layout, is_zeroed: bool) -> *mut u8 {
    let Some(padded) = with_tag(layout) else { return null_mut() };
    let owner = accounts::current();
    let block = try_allocate(owner, padded, is_zeroed);
    if !block.is_null() || owner == NOBODY {
        return block;
    }
    wait_for(owner, &|| try_allocate(owner, padded, is_zeroed))
}

fn try_allocate(owner: Owner, padded: Layout, is_zeroed: bool) -> *mut u8 {
    let size = padded.size() - TAG_BYTES;
    let room = limits::admit(owner, size.cast_signed());
    let (mut block, mut place) = (null_mut(), usual_place(padded));
    if room == Room::Memory {
        // SAFETY: the size includes the tag, so it is not zero.
        block = match place {
            MAPPING => map(padded.size(), None),
            _ if is_zeroed => unsafe { MiMalloc.alloc_zeroed(padded) },
            _ => unsafe { MiMalloc.alloc(padded) },
        };
        if block.is_null() {
            credit(owner, size);
            limits::refused(owner, size.cast_signed());
        }
    }
    if block.is_null() && room != Room::None && padded.align() <= PAGE_BYTES {
        (block, place) = (map_file(padded.size()), FILE);
    }
    if !block.is_null() {
        // SAFETY: the block has room for the tag after `size` bytes.
        unsafe { block.add(size).cast::<Owner>().write_unaligned(owner | place) };
    }
    block
}

/// Resizes a block of the current account without changing its place, or returns null and leaves it as it is.
///
/// # Safety
/// `block` must come from this allocator, with `layout`.
unsafe fn resize(block: *mut u8, layout: Layout, new_layout: Layout) -> *mut u8 {
    let (Some(old), Some(new)) = (with_tag(layout), with_tag(new_layout)) else {
        return null_mut();
    };
    // SAFETY: the tag follows the block.
    let tag = unsafe { block.add(layout.size()).cast::<Owner>().read_unaligned() };
    let (owner, place) = (accounts::current(), usual_place(new));
    let growth = new.size().saturating_sub(old.size());
    if tag != owner | place || limits::admit(owner, growth.cast_signed()) != Room::Memory {
        return null_mut();
    }
    // SAFETY: the tag says that the block is from this place, where it has the layout `old`.
    let moved = unsafe {
        match place {
            HEAP => MiMalloc.realloc(block, old, new.size()),
            _ => mapped(libc::mremap(block.cast(), old.size(), new.size(), libc::MREMAP_MAYMOVE)),
        }
    };
    if moved.is_null() {
        credit(owner, growth);
        return moved;
    }
    credit(owner, old.size().saturating_sub(new.size()));
    // SAFETY: the resized block has room for the tag.
    unsafe { moved.add(new_layout.size()).cast::<Owner>().write_unaligned(tag) };
    moved
}

fn mapped(address: *mut libc::c_void) -> *mut u8 {
    if address == libc::MAP_FAILED { null_mut() } else { address.cast() }
}

/// A new mapping of zeros, or null.
fn map(size: usize, file: Option<libc::c_int>) -> *mut u8 {
    let access = libc::PROT_READ | libc::PROT_WRITE;
    let sharing = file.map_or(libc::MAP_PRIVATE | libc::MAP_ANONYMOUS, |_| libc::MAP_SHARED);
    // SAFETY: the kernel chooses an unused address, and the advice changes no content.
    unsafe {
        let block = mapped(libc::mmap(null_mut(), size, access, sharing, file.unwrap_or(-1), 0));
        if !block.is_null() && file.is_none() {
            libc::madvise(block.cast(), size, libc::MADV_HUGEPAGE);
        }
        block
    }
}

fn map_file(size: usize) -> *mut u8 {
    let Some(directory) = FILES_DIRECTORY.get() else { return null_mut() };
    let counted = size.max(FILE_BYTES_MIN);
    if FILES_BYTES_LEFT.fetch_update(Relaxed, Relaxed, |left| left.checked_sub(counted)).is_err() {
        return null_mut();
    }
    let flags = libc::O_TMPFILE | libc::O_EXCL | libc::O_RDWR | libc::O_CLOEXEC;
    let mut block = null_mut();
    // SAFETY: the path ends with a null byte. The file has no name, so nobody else can change it. Its space is
    // reserved before it is mapped, so a full disk cannot fail a write to the block.
    unsafe {
        let file = libc::open(directory.as_ptr(), flags, 0o600);
        if file >= 0 {
            if libc::fallocate(file, 0, 0, size as libc::off_t) == 0 {
                block = map(size, Some(file));
            }
            libc::close(file);
        }
    }
    if block.is_null() {
        FILES_BYTES_LEFT.fetch_add(counted, Relaxed);
    }
    block
}

/// Repeats `attempt` until it succeeds, or until `server::watchdog` has the process replaced. The caller may be anywhere,
/// even inside Tokio's scheduler, so this uses only atomics and system calls.
#[cold]
fn wait_for(owner: Owner, attempt: &dyn Fn() -> *mut u8) -> *mut u8 {
    let retry = |pauses_max: usize| {
        let mut blocks = (0..pauses_max).map(|_| {
            // SAFETY: it only sleeps.
            unsafe { libc::usleep(PAUSE_MICROSECONDS) };
            attempt()
        });
        blocks.find(|block| !block.is_null()).unwrap_or(null_mut())
    };
    let mut block = retry(PAUSES_MAX);
    let Some(slot) = accounts::slot(owner).filter(|_| block.is_null()) else { return block };
    limits::give_up(slot);
    // Now that the query is cancelled, the thread has its overdraft.
    block = attempt();
    if block.is_null() {
        slot.stalled.fetch_add(1, Relaxed);
        block = retry(usize::MAX);
        slot.stalled.fetch_sub(1, Relaxed);
    }
    block
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stalled_allocation_leaves_the_runtime_alone() {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        runtime.worker_threads(1).thread_name_fn(|| THREADS.fetch_add(1, Relaxed).to_string());
        let runtime = runtime.build().unwrap();
        let task = runtime.spawn(async {
            let account = accounts::Account::default();
            let attempt =
                || if account.is_stalled() { std::ptr::dangling_mut() } else { null_mut() };
            assert!(!wait_for(account.0, &attempt).is_null());
            assert!(account.check().is_err() && !account.is_stalled());
        });
        runtime.block_on(task).unwrap();
        assert_eq!(THREADS.load(Relaxed), 1);
    }

    #[test]
    fn the_option_of_mimalloc_has_its_known_number() {
        assert_eq!(mi_option_get(MI_OPTION_ARENA_RESERVE), MI_ARENA_RESERVE_KIB);
    }
}
