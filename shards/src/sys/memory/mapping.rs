//! The anonymous mapping that holds an arena. It requests huge pages, and its memory is touched
//! only as slots are used.

use std::io;
use std::ptr::NonNull;

/// Owned, zeroed memory that is unmapped on drop.
pub(super) struct Mapping {
    pub(super) base: NonNull<u8>,
    bytes: usize,
}

// SAFETY: plain memory, owned; `SlotMemory` controls all access to its bytes.
unsafe impl Send for Mapping {}
// SAFETY: as above; `&Mapping` itself reads and writes nothing.
unsafe impl Sync for Mapping {}

#[cfg(not(miri))]
impl Mapping {
    pub(super) fn new(bytes: usize) -> io::Result<Mapping> {
        assert!(bytes > 0, "an arena holds a slot");
        // SAFETY: an anonymous mapping at an address of the kernel's choice touches nothing else.
        let base = unsafe {
            libc::mmap(
                std::ptr::null_mut(),
                bytes,
                libc::PROT_READ | libc::PROT_WRITE,
                libc::MAP_PRIVATE | libc::MAP_ANONYMOUS,
                -1,
                0,
            )
        };
        if base == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        // A kernel without huge pages rejects the advice, and the arena works without them.
        // SAFETY: the range is the mapping just made, and the advice changes no byte.
        let _ = unsafe { libc::madvise(base, bytes, libc::MADV_HUGEPAGE) };
        let base = NonNull::new(base.cast()).expect("the kernel never maps at null unasked");
        Ok(Mapping { base, bytes })
    }
}

#[cfg(not(miri))]
impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: exactly the range that was mapped; the owner and all leases are gone, or
        // `Shared` would not be dropped.
        let unmapped = unsafe { libc::munmap(self.base.as_ptr().cast(), self.bytes) };
        debug_assert_eq!(unmapped, 0, "a mapping of our own can be unmapped");
    }
}

/// Miri does not support `madvise`, so use zeroed heap memory instead.
#[cfg(miri)]
impl Mapping {
    pub(super) fn new(bytes: usize) -> io::Result<Mapping> {
        assert!(bytes > 0, "an arena holds a slot");
        // SAFETY: the layout has a size above zero.
        let base = unsafe { std::alloc::alloc_zeroed(Mapping::layout(bytes)) };
        let base = NonNull::new(base).ok_or(io::ErrorKind::OutOfMemory)?;
        Ok(Mapping { base, bytes })
    }

    fn layout(bytes: usize) -> std::alloc::Layout {
        std::alloc::Layout::from_size_align(bytes, 4096).expect("a page's alignment is sound")
    }
}

#[cfg(miri)]
impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: allocated in `new` with the same layout; nobody holds a pointer into it.
        unsafe { std::alloc::dealloc(self.base.as_ptr(), Mapping::layout(self.bytes)) }
    }
}
