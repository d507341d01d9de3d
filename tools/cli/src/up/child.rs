//! Starts a program that the kernel kills when `nilas up` dies.
//!
//! Only the child itself can request that, and code between fork and exec is `unsafe`. So `nilas` starts itself
//! under another name, makes the request, and then becomes the program. The signal is tied to the thread that
//! started the child, which must therefore be the main thread.

use std::io;
use std::os::unix::process::{CommandExt, parent_id};
use std::path::Path;

use rustix::process::{Signal, set_parent_process_death_signal};
use tokio::process::Command;

const NAME: &str = "nilas-up-child";

pub(super) fn command(program: &Path) -> Command {
    // This path also works after an upgrade has replaced the file.
    let mut command = Command::new("/proc/self/exe");
    command.arg0(NAME).arg(std::process::id().to_string()).arg(program);
    // Otherwise Ctrl-C would reach all servers at once, and they would not stop in order.
    command.process_group(0);
    command
}

/// In a process that [`command`] started, this returns only with an error. In any other, it does nothing.
pub(crate) fn become_program() -> io::Result<()> {
    let mut arguments = std::env::args_os();
    if arguments.next().is_none_or(|name| name != NAME) {
        return Ok(());
    }
    // A server that drained would still use the directory after its lock is gone.
    set_parent_process_death_signal(Some(Signal::KILL))?;
    if arguments.next() != Some(parent_id().to_string().into()) {
        return Err(io::Error::other("`nilas up` has ended"));
    }
    Err(std::process::Command::new(arguments.next().unwrap_or_default()).args(arguments).exec())
}
