//! The anonymous mapping that holds an arena.
//! It asks for huge pages, and is touched only as its slots are used.

use std::io;
use std::ptr::NonNull;

/// Zeroed bytes of our own, given back when dropped.
pub(super) struct Mapping {
    pub(super) base: NonNull<u8>,
    bytes: usize,
}

// SAFETY: plain memory, owned; who may read or write which byte is ruled by `SlotMemory`.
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
        // A kernel without huge pages refuses the advice; the arena works all the same.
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

/// Miri knows no advice on mappings; the heap gives the same zeroed bytes.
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
