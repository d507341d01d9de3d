//! The process's resource limits on open files and locked memory.

use std::io;

/// A resource limit. The process may raise `soft` up to `hard`. `u64::MAX` means unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limit {
    pub(crate) soft: u64,
    pub(crate) hard: u64,
}

pub(crate) fn open_files() -> io::Result<Limit> {
    read(libc::RLIMIT_NOFILE)
}

/// Locked memory, in bytes.
pub(crate) fn locked_memory() -> io::Result<Limit> {
    read(libc::RLIMIT_MEMLOCK)
}

/// The bytes that this process's user may lock. `CAP_IPC_LOCK` lifts the limit, except in a user namespace.
pub(crate) fn lockable_bytes() -> u64 {
    const CAP_IPC_LOCK: u64 = 1 << 14;
    /// The kernel gives the initial user namespace this inode number on every machine.
    const INITIAL_NAMESPACE: &str = "user:[4026531837]";
    let is_in_namespace = std::fs::read_link("/proc/self/ns/user")
        .is_ok_and(|namespace| namespace.as_os_str() != INITIAL_NAMESPACE);
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let capabilities = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    match capabilities.and_then(|it| u64::from_str_radix(it.trim(), 16).ok()) {
        Some(capabilities) if capabilities & CAP_IPC_LOCK != 0 && !is_in_namespace => u64::MAX,
        _ => locked_memory().map_or(0, |limit| limit.soft),
    }
}

/// Raises the soft limit on open files to the hard limit.
pub(crate) fn raise_open_files() -> io::Result<Limit> {
    let Limit { hard, .. } = open_files()?;
    write(libc::RLIMIT_NOFILE, Limit { soft: hard, hard })?;
    open_files()
}

/// Raises the soft limit on locked memory to the hard limit.
pub(crate) fn raise_locked_memory() -> io::Result<Limit> {
    let Limit { hard, .. } = locked_memory()?;
    write(libc::RLIMIT_MEMLOCK, Limit { soft: hard, hard })?;
    locked_memory()
}

/// Lowers both limits on locked memory. An unprivileged process cannot raise them again.
pub(crate) fn lower_locked_memory(bytes: u64) -> io::Result<()> {
    write(libc::RLIMIT_MEMLOCK, Limit { soft: bytes, hard: bytes })
}

fn read(what: libc::__rlimit_resource_t) -> io::Result<Limit> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the kernel writes one limit into one that lives until the call returns.
    let result = unsafe { libc::getrlimit(what, &raw mut limit) };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(Limit { soft: limit.rlim_cur, hard: limit.rlim_max })
}

fn write(what: libc::__rlimit_resource_t, limit: Limit) -> io::Result<()> {
    let limit = libc::rlimit { rlim_cur: limit.soft, rlim_max: limit.hard };
    // SAFETY: the kernel reads one limit that lives until the call returns.
    let result = unsafe { libc::setrlimit(what, &raw const limit) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
