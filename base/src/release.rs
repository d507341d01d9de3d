//! Waits for the resources of a killed process to be released. The kernel closes the sockets and
//! files of an io_uring in the background, so they stay in use for a moment after their process has
//! ended.

use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_millis(25);

/// How long to wait for a resource before concluding that a running process has it.
#[derive(Clone, Copy, Debug)]
pub struct ReleaseWait(Duration);

impl ReleaseWait {
    /// For a TCP address or a Unix socket.
    pub const SOCKET: ReleaseWait = ReleaseWait(Duration::from_secs(1));
    /// For a locked file or device, which may still have writes in flight.
    pub const FILE: ReleaseWait = ReleaseWait(Duration::from_secs(5));

    /// Repeats `attempt` while its error `is_in_use`, and returns the last result. Blocks the thread.
    pub fn retry<T, E>(
        self,
        mut attempt: impl FnMut() -> Result<T, E>,
        is_in_use: impl Fn(&E) -> bool,
    ) -> Result<T, E> {
        for _ in 0..self.0.as_millis() / RETRY_PAUSE.as_millis() {
            match attempt() {
                Err(error) if is_in_use(&error) => std::thread::park_timeout(RETRY_PAUSE),
                result => return result,
            }
        }
        attempt()
    }
}
