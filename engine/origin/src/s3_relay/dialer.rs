//! Chooses which of a host's addresses a connection uses, for the shards and the control runtime alike. Attempts
//! overlap as in RFC 8305, so a silent address costs a short delay instead of the whole time limit.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

/// How long an address may be silent before the next one is tried beside it (RFC 8305, section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// The first connection that succeeds, or the last error. The next address is tried when an attempt fails or takes too
/// long. `connect` and `sleep` are those of the caller's runtime, and the caller limits the total time.
pub(super) async fn connect_any<S, C, T>(
    addresses: &[SocketAddr],
    connect: impl Fn(SocketAddr) -> C,
    sleep: impl Fn(Duration) -> T,
) -> io::Result<S>
where
    C: Future<Output = io::Result<S>>,
    T: Future<Output = ()>,
{
    let mut attempts: Vec<Pin<Box<C>>> = Vec::new();
    let mut untried = addresses.iter();
    let mut failure = io::Error::other("the host has no address");
    loop {
        attempts.extend(untried.next().map(|address| Box::pin(connect(*address))));
        if attempts.is_empty() {
            return Err(failure);
        }
        let mut delay = pin!(sleep(ATTEMPT_DELAY));
        let first_to_end = poll_fn(|context| {
            for at in 0..attempts.len() {
                if let Poll::Ready(outcome) = attempts[at].as_mut().poll(context) {
                    drop(attempts.remove(at));
                    return Poll::Ready(Some(outcome));
                }
            }
            delay.as_mut().poll(context).map(|()| None)
        });
        match first_to_end.await {
            Some(Ok(socket)) => return Ok(socket),
            Some(Err(error)) => failure = error,
            None => {}
        }
    }
}
