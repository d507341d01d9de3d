//! Settings of the C library's allocator.

/// Limits glibc's allocator to `arenas_max` arenas. Threads beyond that number share them.
///
/// Call it before any thread is started: glibc fixes its limit once threads have created a few arenas.
pub fn limit_allocator_arenas(arenas_max: u16) {
    // SAFETY: the call takes two integers and stores the second under the allocator's lock.
    let accepted = unsafe { libc::mallopt(libc::M_ARENA_MAX, arenas_max.into()) };
    debug_assert_eq!(accepted, 1, "glibc accepts any number of arenas");
}
