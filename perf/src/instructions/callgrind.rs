//! Reads one profile in callgrind's format (Valgrind manual, "Callgrind Format Specification"), written
//! without compression and with the events `Ir Ge`.

use std::collections::BTreeSet;

/// Valgrind hides the SHA extensions, so this code runs there instead, and would drown everything else.
const SOFTWARE_SHA: &str = "sha2::sha256::";
const ALLOCATORS: [&str; 4] = ["malloc", "calloc", "realloc", "posix_memalign"];
/// In the names of those functions, of `free` and of their internals.
const ALLOCATOR_PARTS: [&str; 3] = ["alloc", "free", "memalign"];
/// In the path of a lock's source, which shows it even where it is inlined, or in a function's name.
const LOCKS: [&str; 7] =
    ["/mutex", "/rwlock", "::mutex::", "::rwlock::", "pthread_mutex", "parking_lot", "tokio::sync"];

/// What a counted section executed, in all.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Profile {
    /// Without SHA-256's compression function.
    pub(super) instructions: u64,
    /// Within it.
    pub(super) hashing: u64,
    /// Atomic read-modify-write instructions outside the allocator.
    pub(super) atomics: u64,
    pub(super) allocations: u64,
    /// The functions that executed a lock's code.
    pub(super) locking: BTreeSet<String>,
}

impl Profile {
    pub(super) fn read(text: &str) -> Profile {
        let mut profile = Profile::default();
        let (mut file, mut function, mut callee) = ("", "", "");
        let mut lines = text.lines();
        while let Some(line) = lines.next() {
            match line.split_once('=') {
                Some(("fl" | "fi" | "fe", name)) => file = name,
                Some(("fn", name)) => function = name,
                Some(("cfn", name)) => callee = name,
                Some(("calls", calls)) => {
                    // The next line has the callee's cost, which is counted again under its own name.
                    let was_counted = field(lines.next().unwrap_or_default(), 1) > 0;
                    if was_counted && ALLOCATORS.contains(&callee) {
                        profile.allocations += field(calls, 0);
                    }
                }
                None if line.starts_with(|first: char| first.is_ascii_digit()) => {
                    profile.add(file, function, line);
                }
                _ => {}
            }
        }
        profile
    }

    fn add(&mut self, file: &str, function: &str, costs: &str) {
        match function.starts_with(SOFTWARE_SHA) {
            true => self.hashing += field(costs, 1),
            false => self.instructions += field(costs, 1),
        }
        // Whether the C library's allocator takes a lock depends on the heap's history.
        let is_allocator =
            !function.contains("::") && ALLOCATOR_PARTS.iter().any(|it| function.contains(it));
        if !is_allocator {
            self.atomics += field(costs, 2);
        }
        let is_lock = |lock| file.contains(lock) || function.contains(lock);
        if field(costs, 1) > 0 && LOCKS.into_iter().any(is_lock) {
            self.locking.insert(function.to_owned());
        }
    }
}

/// Trailing zeros are left out of a line.
fn field(line: &str, index: usize) -> u64 {
    line.split(' ').nth(index).and_then(|number| number.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_counted_once_and_inlined_locks_are_seen() {
        let text = "events: Ir Ge\nfl=get.rs\nfn=serve\n3 10\ncfn=malloc\ncalls=2 7\n3 40\n\
            fi=sync/mutex/futex.rs\n9 5 2\nfl=malloc.c\nfn=malloc\n7 40 3\n\
            fn=sha2::sha256::compress256\n0 3000\ntotals: 3055 2\n";
        let locking = ["serve".to_owned()].into();
        let expected =
            Profile { instructions: 55, hashing: 3000, atomics: 2, allocations: 2, locking };
        assert_eq!(Profile::read(text), expected);
    }
}
