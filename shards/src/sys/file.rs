//! Blocking file and filesystem calls that the standard library lacks. Asynchronous file I/O is in
//! `uring`.

use std::ffi::CString;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Reads at `offset` into the slices, in order. The read is short at the end of the file.
pub(crate) fn read_vectored_at(
    file: &std::fs::File,
    slices: &mut [IoSliceMut<'_>],
    offset: u64,
) -> io::Result<usize> {
    let count = i32::try_from(slices.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    let offset = libc::off_t::try_from(offset).map_err(|_| io::ErrorKind::InvalidInput)?;
    // SAFETY: a slice of this kind is laid out as an `iovec` and borrows what it points at until the call returns; the
    // descriptor is open while the file is borrowed.
    let read = unsafe { libc::preadv(file.as_raw_fd(), slices.as_mut_ptr().cast(), count, offset) };
    usize::try_from(read).map_err(|_| io::Error::last_os_error())
}

/// Writes the slices at `offset`, in order. The write may be short.
pub(crate) fn write_vectored_at(
    file: &std::fs::File,
    slices: &[IoSlice<'_>],
    offset: u64,
) -> io::Result<usize> {
    let count = i32::try_from(slices.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    let offset = libc::off_t::try_from(offset).map_err(|_| io::ErrorKind::InvalidInput)?;
    // SAFETY: as in `read_vectored_at`.
    let written = unsafe { libc::pwritev(file.as_raw_fd(), slices.as_ptr().cast(), count, offset) };
    usize::try_from(written).map_err(|_| io::Error::last_os_error())
}

/// The result of `fstatfs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Filesystem {
    /// The magic number of the filesystem type.
    pub(crate) magic: u64,
    /// Bytes available to an unprivileged user. `None` if the filesystem reports no size, as an
    /// unlimited tmpfs does.
    pub(crate) free_bytes: Option<u64>,
}

/// Allocates disk space for a range of a file, extending the file if necessary.
pub(crate) fn preallocate(file: &std::fs::File, range: Range<u64>) -> io::Result<()> {
    let convert = |bytes| libc::off_t::try_from(bytes).map_err(|_| io::ErrorKind::FileTooLarge);
    let (offset, length) = (convert(range.start)?, convert(range.end - range.start)?);
    loop {
        // SAFETY: takes no pointers; the descriptor is open while the file is borrowed.
        let result = unsafe { libc::fallocate(file.as_raw_fd(), 0, offset, length) };
        if result == 0 {
            return Ok(());
        }
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::Interrupted {
            return Err(error);
        }
    }
}

/// Discards a range of a block device. Fails with `Unsupported` if the device cannot discard.
pub(crate) fn discard(device: &std::fs::File, offset: u64, bytes: u64) -> io::Result<()> {
    // `_IO(0x12, 119)`, which the libc crate does not define.
    const BLKDISCARD: u32 = 0x1277;
    let range = [offset, bytes];
    // SAFETY: the kernel reads two numbers from an array that lives until the call returns; the descriptor is open
    // while the file is borrowed.
    let result = unsafe { libc::ioctl(device.as_raw_fd(), BLKDISCARD as _, range.as_ptr()) };
    if result == 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    match error.raw_os_error() {
        Some(libc::EOPNOTSUPP | libc::ENOTTY | libc::EINVAL) => {
            Err(io::ErrorKind::Unsupported.into())
        }
        _ => Err(error),
    }
}

/// Turns `O_DIRECT` on or off for an open file.
pub(crate) fn set_direct(file: &std::fs::File, is_direct: bool) -> io::Result<()> {
    // SAFETY: takes no pointers; the descriptor is open while the file is borrowed.
    let flags = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_GETFL) };
    if flags < 0 {
        return Err(io::Error::last_os_error());
    }
    let flags = if is_direct { flags | libc::O_DIRECT } else { flags & !libc::O_DIRECT };
    // SAFETY: as above.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETFL, flags) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Describes the filesystem that holds an open file or directory.
pub(crate) fn filesystem(file: &std::fs::File) -> io::Result<Filesystem> {
    let mut facts = MaybeUninit::<libc::statfs>::uninit();
    // SAFETY: the kernel writes the facts into a place that lives until the call returns.
    let result = unsafe { libc::fstatfs(file.as_raw_fd(), facts.as_mut_ptr()) };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the call has succeeded, so the kernel has filled it.
    let facts = unsafe { facts.assume_init() };
    let unit = if facts.f_frsize > 0 { facts.f_frsize } else { facts.f_bsize };
    Ok(Filesystem {
        magic: facts.f_type as u64,
        free_bytes: (facts.f_blocks > 0).then(|| facts.f_bavail.saturating_mul(unit as u64)),
    })
}

/// Checks that the effective user may create files in a directory.
pub(crate) fn takes_files(directory: &Path) -> io::Result<()> {
    let path = CString::new(directory.as_os_str().as_bytes())?;
    let wanted = libc::W_OK | libc::X_OK;
    // SAFETY: the path ends with a zero and lives until the call returns.
    let result =
        unsafe { libc::faccessat(libc::AT_FDCWD, path.as_ptr(), wanted, libc::AT_EACCESS) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn a_preallocated_file_has_its_blocks() {
        let file = tempfile::tempfile().expect("a temporary file can be made");
        preallocate(&file, 0..1 << 20).expect("the filesystem of temporary files has a megabyte");
        let facts = file.metadata().expect("it can be looked at");
        assert!(facts.len() == 1 << 20 && facts.blocks() * 512 >= 1 << 20, "{facts:?}");
    }

    #[test]
    fn a_filesystem_without_a_size_is_not_reported_as_full() {
        let free = |path| {
            let folder = std::fs::File::open(path).expect("Linux has it");
            filesystem(&folder).expect("it can be asked").free_bytes
        };
        assert_eq!(free("/proc"), None);
        assert!(free("/dev/shm").is_some());
    }

    #[test]
    fn discard_is_unsupported_on_a_regular_file() {
        let file = tempfile::tempfile().expect("a temporary file can be made");
        let refused = discard(&file, 0, 1 << 20).expect_err("it is no device");
        assert_eq!(refused.kind(), io::ErrorKind::Unsupported);
    }

    #[test]
    fn direct_access_is_turned_off_again() {
        let file = tempfile::tempfile().expect("a temporary file can be made");
        let flags = || {
            // SAFETY: takes no pointers; the descriptor is open while the file is borrowed.
            unsafe { libc::fcntl(file.as_raw_fd(), libc::F_GETFL) }
        };
        let before = flags();
        if set_direct(&file, true).is_ok() {
            assert_eq!(flags(), before | libc::O_DIRECT);
        }
        set_direct(&file, false).expect("every file may be read through the page cache");
        assert_eq!(flags(), before);
    }

    #[test]
    fn an_unwritable_directory_is_reported() {
        let folder = tempfile::tempdir().expect("a temporary directory can be made");
        takes_files(folder.path()).expect("it is this test's own");
        takes_files(Path::new("/proc/sys")).expect_err("it takes no files");
        takes_files(&folder.path().join("missing")).expect_err("it is missing");
    }
}
