//! The process's user, groups and capabilities.

use std::ffi::{CStr, CString};
use std::io;

use super::socket::check;

/// Buffer size for the strings of one user database entry.
const ENTRY_BYTES_MAX: usize = 16 << 10;
const CAPABILITY_VERSION_3: u32 = 0x2008_0522;
const CAP_NET_BIND_SERVICE: u32 = 10;

/// Whether the effective user is root.
pub fn is_root() -> bool {
    effective_user() == 0
}

/// Irrevocably becomes this user, with its groups and without capabilities, except that of binding
/// ports below 1024 if `keeps_low_ports`. Capabilities are per thread: call it before any is started.
pub fn switch_user(name: &str, keeps_low_ports: bool) -> io::Result<()> {
    let name = CString::new(name)?;
    let (user, group) = look_up(&name)?;
    if user != effective_user() {
        enable(libc::PR_SET_KEEPCAPS)?;
        // SAFETY: the name is a terminated string that outlives the call; the others take numbers.
        unsafe {
            check(libc::initgroups(name.as_ptr(), group))?;
            check(libc::setresgid(group, group, group))?;
            check(libc::setresuid(user, user, user))?;
        }
    }
    retain_capabilities(u32::from(keeps_low_ports) << CAP_NET_BIND_SERVICE)?;
    enable(libc::PR_SET_NO_NEW_PRIVS)
}

fn effective_user() -> libc::uid_t {
    // SAFETY: takes no arguments and cannot fail.
    unsafe { libc::geteuid() }
}

fn enable(option: i32) -> io::Result<()> {
    // SAFETY: the options used in this file take no pointers.
    check(unsafe { libc::prctl(option, 1_usize, 0_usize, 0_usize, 0_usize) })
}

fn retain_capabilities(mask: u32) -> io::Result<()> {
    let mut header = [CAPABILITY_VERSION_3, 0];
    // Effective, permitted and inheritable: the low words, then the high words.
    let mut sets = [0_u32; 6];
    // SAFETY: both arrays have the layout of version 3 and outlive the call.
    check(unsafe { libc::syscall(libc::SYS_capget, &raw mut header, &raw mut sets) } as i32)?;
    let kept = sets[1] & mask;
    sets = [kept, kept, 0, 0, 0, 0];
    // SAFETY: as above.
    check(unsafe { libc::syscall(libc::SYS_capset, &raw mut header, &raw const sets) } as i32)
}

fn look_up(name: &CStr) -> io::Result<(libc::uid_t, libc::gid_t)> {
    // SAFETY: numbers and raw pointers, for which zero is valid.
    let mut entry: libc::passwd = unsafe { std::mem::zeroed() };
    let (mut strings, mut found) = (vec![0; ENTRY_BYTES_MAX], std::ptr::null_mut());
    // SAFETY: every pointer leads to a local that outlives the call; the length is the buffer's.
    let error = unsafe {
        let buffer = strings.as_mut_ptr();
        libc::getpwnam_r(name.as_ptr(), &raw mut entry, buffer, ENTRY_BYTES_MAX, &raw mut found)
    };
    match error {
        0 if found.is_null() => Err(io::Error::new(io::ErrorKind::NotFound, "no such user")),
        0 => Ok((entry.pw_uid, entry.pw_gid)),
        _ => Err(io::Error::from_raw_os_error(error)),
    }
}
