//! Gives a sandbox the init process of `init.c`, as `docker run --init` does.
//! Orphans become children of process 1. A server never waits for them, so they would use up the limit on processes.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustix::fs::StatVfsMountFlags;

use super::processes::{self, Process};
use super::{Mount, PROGRAM_INSIDE, Plan};

const PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/init"));
const NAME: &str = "nilas-init";
/// An image's own init must be process 1. `init` is that of s6-overlay, which refuses to run otherwise.
const OTHER_INITS: [&str; 6] =
    ["catatonit", "dumb-init", "init", "s6-svscan", "tini", "tini-static"];

/// Writes the program, and returns its mount. Without a mount, the command itself is process 1.
pub(super) fn install(plan: &Plan) -> io::Result<Option<Mount>> {
    let Some(command) = plan.spec.command.first().map(Path::new) else { return Ok(None) };
    if command == Path::new(PROGRAM_INSIDE) || OTHER_INITS.iter().any(|it| command.ends_with(it)) {
        return Ok(None);
    }
    let directory = plan.spec.home.as_ref().unwrap_or(&plan.directory.path).canonicalize()?;
    if rustix::fs::statvfs(&directory)?.f_flag.contains(StatVfsMountFlags::NOEXEC) {
        return Ok(None);
    }
    let path = directory.join(NAME);
    // CRIU restores a process only from the same file, which an earlier release may have written.
    if plan.snapshot.is_none() || !path.exists() {
        crate::unless_missing(fs::remove_file(&path))?;
        fs::write(&path, PROGRAM)?;
    }
    fs::set_permissions(&path, Permissions::from_mode(0o755))?;
    Ok(Some(Mount::read_only(path, Path::new("/dev").join(NAME))))
}

/// The process that runs the command, given the first process of the sandbox.
pub(super) fn command_of(first: Process) -> Process {
    if !first.is_named(NAME) {
        return first;
    }
    // IDs wrap around to 300, so no later process has a lower one. Start times do not survive a snapshot.
    let descendants = processes::descendants(first.id).into_iter();
    descendants.min_by_key(|it| it.id_inside().unwrap_or(u32::MAX)).unwrap_or(first)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use proptest::prelude::*;

    fn exit_code(path: &str, command: &[&str]) -> Option<i32> {
        let mut init = Command::new(concat!(env!("OUT_DIR"), "/init"));
        init.env("PATH", path).args(command).output().unwrap().status.code()
    }

    #[test]
    fn signals_reach_the_command_and_failures_have_the_codes_of_docker() {
        assert_eq!(exit_code("/bin", &["sh", "-c", "kill $PPID; exec sleep 600"]), Some(143));
        assert_eq!(exit_code("/bin", &["no such program"]), Some(127));
        assert_eq!(exit_code("/bin", &["/dev/null"]), Some(126));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn the_command_is_found_anywhere_on_the_path(
            path in "((/dev/null|x{0,3}|x{4088,4098}):){0,3}/bin(:x?){0,2}",
            code in 0..256_i32,
        ) {
            prop_assert_eq!(exit_code(&path, &["sh", "-c", &format!("exit {code}")]), Some(code));
        }
    }
}
