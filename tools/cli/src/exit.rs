//! How a `nilas` command ends: its exit code, with a report or an error message.

use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};

/// The exit codes, as `--help` and the man page list them.
pub(crate) const EXIT_CODES: &str = "\
Exit codes:
  0    Success
  1    The operation failed, or a check found a problem
  2    Invalid arguments, or an unreadable input
  3    The node is unreachable
  4    Credentials are missing or were refused
  5    No such bucket or object
  130  A transfer was interrupted
  255  Any failure of `nilas wal`, whose 1 means that a file does not exist";

/// An exit code. Scripts depend on the numbers and, in JSON errors, on the names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Exit {
    Success = 0,
    Failed = 1,
    InvalidInput = 2,
    Unreachable = 3,
    Denied = 4,
    NotFound = 5,
    Interrupted = 130,
    Aborted = 255,
}

impl Exit {
    pub(crate) fn failed_if(has_failed: bool) -> Exit {
        if has_failed { Exit::Failed } else { Exit::Success }
    }

    pub(crate) fn because(self, message: impl Into<String>) -> Failure {
        Failure { exit: self, message: message.into() }
    }
}

/// Why a command stopped early; goes to standard error.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Failure {
    #[serde(rename = "kind")]
    pub(crate) exit: Exit,
    pub(crate) message: String,
}

impl From<String> for Failure {
    fn from(message: String) -> Failure {
        Exit::Failed.because(message)
    }
}

/// The result of a command that ran to its end; goes to standard output.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) text: String,
    pub(crate) exit: Exit,
}

impl From<String> for Report {
    fn from(text: String) -> Report {
        Report { text, exit: Exit::Success }
    }
}

/// Catches SIGINT and SIGTERM from now on; the future completes at the next one.
pub(crate) fn interruption() -> impl Future<Output = Failure> {
    let listen = |kind| signal(kind).expect("these signals can be caught");
    let (mut interrupt, mut terminate) =
        (listen(SignalKind::interrupt()), listen(SignalKind::terminate()));
    async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        Exit::Interrupted.because("interrupted")
    }
}
