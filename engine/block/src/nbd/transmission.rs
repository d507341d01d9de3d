//! The transmission phase of one connection. Requests are received while earlier ones run, as far as memory allows,
//! and replies are sent in the order of completion.

use bytes::Bytes;
use futures_util::future::try_join;
use nilas_net::nbd::{Command, Request, Terms};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};

use super::Server;
use super::memory::Budget;
use super::session::{Completed, InFlight, Reply, Session, Submitted};
use super::wire::{Closed, Reader, Writer};

/// The reply to such a request is sent at once, which frees its memory for the next one.
const LARGE_BYTES_MIN: u32 = 256 << 10;

/// Serves requests. After `DISC`, and when the server drains, those that have begun still get their replies.
pub(super) async fn run(
    server: &Server,
    terms: Terms,
    session: Session,
    (reader, writer): (Reader<'_>, Writer<'_>),
) -> Result<(), Closed> {
    let Session { requests, replies, closed } = session;
    let receiving = receive(reader, terms, Budget::new(&server.pools), requests);
    let receiving = async { server.unless_draining(receiving).await.unwrap_or(Ok(())) };
    let result = try_join(receiving, send(writer, terms, replies)).await;
    // A client that has seen its connection close may roll the device back at once.
    let _ = closed.await;
    result.map(drop)
}

async fn receive(
    mut reader: Reader<'_>,
    terms: Terms,
    budget: Budget<'_>,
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
        let reservation = budget.reserve(&request).await;
        let payload = reader.payload(request.payload_bytes()).await?;
        let content = terms.check(&request).map(|()| payload);
        requests.send(InFlight { request, content, reservation }).map_err(|_| Closed::Quietly)?;
    }
}

async fn send(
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
