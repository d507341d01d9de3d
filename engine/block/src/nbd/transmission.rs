//! The transmission phase of one connection. Requests are received while earlier ones run, as far as memory allows,
//! and replies are sent in the order of completion.

use std::pin::pin;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::try_join;
use nilas_net::nbd::{Command, Errno, Request, Terms};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};

use super::Server;
use super::backlog::Backlog;
use super::memory::{Budget, Reservation};
use super::session::{Completed, InFlight, Reply, Session, Submitted};
use super::wire::{Closed, Reader, Wire, Writer};

/// The reply to such a request is sent at once, which frees its memory for the next one.
const LARGE_BYTES_MIN: u32 = 256 << 10;

/// Serves requests. After `DISC`, and when the server drains, those that have begun still get their replies.
pub(super) async fn run(
    server: &Server,
    terms: Terms,
    session: Session,
    (reader, writer): (Reader<'_>, Writer<'_>),
) -> Result<(), Closed> {
    let backlog = server.backlogs.add(session.export, session.writer, reader.wire.reactor());
    let Session { requests, replies, closed, .. } = session;
    let receiving = receive(reader, terms, (Budget::new(&server.pools), &backlog), requests);
    let receiving = async { server.unless_draining(receiving).await.unwrap_or(Ok(())) };
    let result = try_join(receiving, send(server, writer, terms, replies)).await;
    // A client that has seen its connection close may roll the device back at once.
    let _ = closed.await;
    result.map(drop)
}

async fn receive(
    mut reader: Reader<'_>,
    terms: Terms,
    (budget, backlog): (Budget<'_>, &Backlog<'_>),
    requests: UnboundedSender<Submitted>,
) -> Result<(), Closed> {
    loop {
        let Some(request) = reader.parse(Request::parse)? else {
            reader.receive().await?;
            continue;
        };
        if request.command == Command::Disconnect {
            return Ok(());
        }
        let reservation = admit(&request, reader.wire, &budget, backlog).await?;
        let payload = reader.payload(request.payload_bytes()).await?;
        let content = terms.check(&request).map(|()| payload);
        requests.send(InFlight { request, content, reservation }).map_err(|_| Closed::Quietly)?;
    }
}

/// Waits for a request's turn and memory.
async fn admit(
    request: &Request,
    wire: &Wire,
    budget: &Budget<'_>,
    backlog: &Backlog<'_>,
) -> Result<Reservation, Closed> {
    let mut admission = pin!(async {
        if request.is_write() {
            backlog.wait_for_others().await;
        }
        budget.reserve(request).await
    });
    if let Some(reservation) = admission.as_mut().now_or_never() {
        return Ok(reservation);
    }
    let reservation = backlog.during(admission).await;
    // The client may have given up meanwhile, and written the same blocks on another connection.
    if wire.is_reset() {
        return Err(Closed::Quietly);
    }
    Ok(reservation)
}

async fn send(
    server: &Server,
    mut writer: Writer<'_>,
    terms: Terms,
    mut replies: UnboundedReceiver<Completed>,
) -> Result<(), Closed> {
    // Those of the replies that the writer may still hold.
    let mut reservations = Vec::new();
    while let Some(InFlight { request, content, reservation }) = replies.recv().await {
        let (output, mut data) = (&mut writer.copied, Bytes::new());
        match content {
            Ok(Reply::Data(read)) => {
                terms.put_success(&request, output);
                data = read;
            }
            Ok(Reply::Extents(extents)) => terms.put_extents(&request, &extents, output),
            // A client repeats a request on its next connection only if it got no reply. QEMU and Linux hand every error
            // to the file system, even `ESHUTDOWN`.
            Ok(Reply::Withheld) => return writer.flush().await.and(Err(Closed::Quietly)),
            Err(failure) if failure.errno == Errno::Io && server.is_stopping() => {
                return writer.flush().await.and(Err(Closed::Quietly));
            }
            Err(failure) => terms.put_failure(&request, &failure, output),
        }
        reservations.push(reservation);
        writer.write(data).await?;
        if replies.is_empty() || request.length >= LARGE_BYTES_MIN {
            writer.flush().await?;
            reservations.clear();
        }
    }
    writer.flush().await
}
