//! A connection's task on the home shard of its device. It holds the device open, starts requests in the order of
//! their arrival, and returns them as they complete. Reservations bound both of its channels.

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use nilas_net::nbd::{Command, Errno, Export, Extent, Failure, Request};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

use super::client::Client;
use super::memory::{EXTENTS_MAX, Reservation};
use crate::device::Writer;
use crate::{Blocks, Error, ErrorKind, Handle};

/// A request on its way to the device, or back.
pub(super) struct InFlight<T> {
    pub(super) request: Request,
    pub(super) content: T,
    pub(super) reservation: Reservation,
}

/// With its payload, or the reason why it is refused.
pub(super) type Submitted = InFlight<Result<Bytes, Failure>>;
pub(super) type Completed = InFlight<Result<Reply, Failure>>;

/// The content of a successful reply.
pub(super) enum Reply {
    /// Empty, except for a read.
    Data(Bytes),
    Extents(Vec<Extent>),
    /// None, because this node has lost the device's log. The connection ends, and the client repeats the request.
    Withheld,
}

/// The connection's end of the task.
pub(super) struct Session {
    pub(super) export: String,
    pub(super) writer: Writer,
    /// Once this is dropped, the task completes what it has, and ends.
    pub(super) requests: UnboundedSender<Submitted>,
    /// Once this is dropped, the task ends at once.
    pub(super) replies: UnboundedReceiver<Completed>,
    /// Fails when the connection no longer counts as a client of the device.
    pub(super) closed: oneshot::Receiver<()>,
}

impl Session {
    /// Opens a device or a snapshot.
    pub(super) async fn open(
        blocks: &Blocks,
        name: &str,
        client: Client,
    ) -> Result<(Export, Session), Error> {
        client.check(name)?;
        let ((requests, submitted), (completed, replies)) =
            (unbounded_channel(), unbounded_channel());
        let ((report, opened), (is_open, closed)) = (oneshot::channel(), oneshot::channel::<()>());
        let owned_name = name.to_owned();
        drop(blocks.run_at_home(name, move |devices| async move {
            match devices.open(&owned_name, &client.description).await {
                Ok(handle) => {
                    let (size_bytes, is_read_only) = (handle.size(), handle.is_read_only());
                    let _ = report.send(Ok((Export { size_bytes, is_read_only }, handle.writer)));
                    serve(&handle, submitted, completed).await;
                }
                Err(error) => drop(report.send(Err(error))),
            }
            drop(is_open);
        }));
        let (export, writer) = opened.await.map_err(|_| Error::stopping())??;
        Ok((export, Session { export: name.to_owned(), writer, requests, replies, closed }))
    }
}

async fn serve(
    handle: &Handle,
    mut submitted: UnboundedReceiver<Submitted>,
    completed: UnboundedSender<Completed>,
) {
    let mut running = FuturesUnordered::new();
    let mut abandoned = std::pin::pin!(completed.closed());
    let mut is_receiving = true;
    while is_receiving || !running.is_empty() {
        tokio::select! {
            biased;
            // A write that still waits must not land after those of the client's next connection.
            () = &mut abandoned => return,
            Some(reply) = running.next() => drop(completed.send(reply)),
            request = submitted.recv(), if is_receiving => match request {
                Some(request) => running.push(complete(handle, request)),
                None => is_receiving = false,
            },
        }
    }
}

async fn complete(handle: &Handle, submitted: Submitted) -> Completed {
    let InFlight { request, content, reservation } = submitted;
    let content = match content {
        Ok(payload) => match execute(handle, &request, payload).await {
            Err(error) if error.kind == ErrorKind::Fenced => Ok(Reply::Withheld),
            result => result.map_err(failure),
        },
        Err(refusal) => Err(refusal),
    };
    InFlight { request, content, reservation }
}

async fn execute(handle: &Handle, request: &Request, payload: Bytes) -> Result<Reply, Error> {
    let Request { command, offset, length, .. } = *request;
    match command {
        Command::Read => return handle.read(offset, length as usize).await.map(Reply::Data),
        Command::BlockStatus => {
            let count_max = if request.wants_one_extent() { 1 } else { EXTENTS_MAX };
            let extents = handle.extents(offset, length.into(), count_max)?.into_iter();
            // They lie within the request, so their lengths fit.
            let extents =
                extents.map(|it| Extent { length: it.length as u32, is_hole: it.is_hole });
            return Ok(Reply::Extents(extents.collect()));
        }
        Command::Write => handle.write(offset, payload).await?,
        Command::Trim | Command::WriteZeroes => handle.zero(offset, length.into()).await?,
        Command::Flush => {}
        Command::Disconnect | Command::Unknown => unreachable!("{command:?} is never executed"),
    }
    if request.needs_flush() {
        handle.flush().await?;
    } else {
        // QEMU and Linux reconnect after a crash without repeating the writes that were acknowledged. Their next flush
        // would succeed, and hide the loss of one.
        handle.make_durable().await?;
    }
    Ok(Reply::Data(Bytes::new()))
}

fn failure(error: Error) -> Failure {
    let errno = match error.kind {
        ErrorKind::Invalid => Errno::Invalid,
        ErrorKind::Conflict => Errno::NotPermitted,
        _ => Errno::Io,
    };
    Failure { errno, message: error.message }
}
