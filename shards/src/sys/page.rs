//! The kernel's page size: 4 KiB on x86-64, and 4, 16 or 64 KiB on arm64. It is unrelated to the cache device's
//! pages, which are always 4 KiB.

/// The size of a virtual memory page: a power of two.
pub fn memory_page_bytes() -> usize {
    // SAFETY: the call takes no pointer.
    let bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    usize::try_from(bytes).expect("Linux always reports its page size")
}
