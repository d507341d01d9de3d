//! Puts the origin's outcome on the wire: a response in any framing and split at any byte, or a failure as a close,
//! a reset, a stall or malformed bytes. Nothing here takes simulated time, except a stall.

use std::future::pending;
use std::io::{self, Write};
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use http::Method;
use http::header::CONTENT_LENGTH;
use nilas_origin::{AnswerBody, OriginAnswer, OriginError, OriginRequest};
use nilas_shards::Socket;

use super::Front;

/// Cuts in the bytes of one send.
const CUTS_MAX: u64 = 3;
/// What a failing origin sends in place of a response head. The last two are valid for a HEAD, which has no body.
const BAD_HEADS: [&str; 5] = [
    "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r",
    "HTTP/1.1 2",
    "\x15\x03\x03\x00\x02\x02\x32",
    "HTTP/1.1 200 OK\r\nContent-Length: 0\r\nContent-Length: 1\r\n\r\n",
    "HTTP/1.1 404 Not Found\r\nContent-Length: none\r\n\r\n",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Framing {
    NoBody,
    Length(u64),
    Chunked,
    UntilClose,
}

impl Front {
    /// Passes a request to the origin and sends the outcome. An error means that the connection is to be closed.
    pub(super) async fn respond(&self, socket: &Socket, request: OriginRequest) -> io::Result<()> {
        let (is_head, is_object) = (request.method == Method::HEAD, request.key.is_some());
        let response = match self.origin.ask(request).await {
            Ok(response) => response,
            Err(error) => return self.fail(socket, &error, is_head).await,
        };
        // S3 sends an object with its length, but listings and errors in chunks.
        let is_document = !is_object || response.status >= 400;
        let framing = match response.length {
            _ if is_head || matches!(response.status, 204 | 304) => Framing::NoBody,
            // Never for an object, whose body may be cut and would then look complete.
            _ if is_document && self.has_quirk() => Framing::UntilClose,
            Some(length) if !is_document || self.below(2) == 0 => Framing::Length(length),
            Some(_) | None => Framing::Chunked,
        };
        let closes = framing == Framing::UntilClose || self.has_quirk();
        let head = self.head(&response, framing, closes)?;
        self.send_body(socket, head, response.body, framing).await?;
        if closes { close() } else { Ok(()) }
    }

    async fn fail(&self, socket: &Socket, error: &OriginError, is_head: bool) -> io::Result<()> {
        match error {
            OriginError::Unreachable { .. } => self.unreachable.notify_one(),
            _ if self.below(2) == 0 => {
                let count = BAD_HEADS.len() - if is_head { 2 } else { 0 };
                let head = BAD_HEADS[self.below(count as u64) as usize];
                self.send(socket, head.into()).await?;
            }
            _ => {}
        }
        self.break_off(socket, matches!(error, OriginError::TimedOut { .. })).await
    }

    /// Stalls until the node gives up, or else closes or resets the connection.
    async fn break_off(&self, socket: &Socket, stalls: bool) -> io::Result<()> {
        if stalls {
            return pending().await;
        }
        if self.below(2) == 0 {
            socket.abort()?;
        }
        close()
    }

    fn head(&self, response: &OriginAnswer, framing: Framing, closes: bool) -> io::Result<Vec<u8>> {
        let mut wire = Vec::new();
        if self.has_quirk() {
            wire.extend_from_slice(b"HTTP/1.1 102 Processing\r\n\r\n");
        }
        let is_old = closes && framing != Framing::Chunked && self.below(2) == 0;
        write!(wire, "HTTP/1.{} {} \r\n", u8::from(!is_old), response.status)?;
        for (name, value) in &response.headers {
            if name != CONTENT_LENGTH || framing == Framing::NoBody {
                wire.extend([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
            }
        }
        match framing {
            Framing::Length(length) => write!(wire, "Content-Length: {length}\r\n")?,
            Framing::Chunked => write!(wire, "Transfer-Encoding: chunked\r\n")?,
            Framing::NoBody | Framing::UntilClose => {}
        }
        if closes && !is_old {
            wire.extend_from_slice(b"Connection: close\r\n");
        }
        wire.extend_from_slice(b"\r\n");
        Ok(wire)
    }

    /// Sends `wire` and then the body. What is ready at the same moment goes into one send.
    async fn send_body(
        &self,
        socket: &Socket,
        mut wire: Vec<u8>,
        mut body: AnswerBody,
        framing: Framing,
    ) -> io::Result<()> {
        let mut sent_bytes = 0;
        let is_whole = loop {
            // The node may send its next request as soon as it has the last byte.
            if framing == Framing::NoBody || framing == Framing::Length(sent_bytes) {
                break true;
            }
            let polled = pin!(body.next()).poll(&mut Context::from_waker(Waker::noop()));
            let next = match polled {
                Poll::Ready(next) => next,
                Poll::Pending => {
                    self.send(socket, std::mem::take(&mut wire)).await?;
                    body.next().await
                }
            };
            match next {
                Some(Ok(data)) if framing == Framing::Chunked => self.chunk(&mut wire, &data)?,
                Some(Ok(data)) => {
                    sent_bytes += data.len() as u64;
                    wire.extend_from_slice(&data);
                }
                Some(Err(_)) => break false,
                None => break !matches!(framing, Framing::Length(_)),
            }
        };
        if framing == Framing::Chunked {
            wire.extend_from_slice(match (is_whole, self.below(2)) {
                (true, 0) => b"0\r\n\r\n",
                (true, _) => b"0\r\nx-amz-checksum-crc32: AAAAAA==\r\n\r\n",
                (false, 0) => b"not a size\r\n",
                (false, _) => b"",
            });
        }
        self.send(socket, wire).await?;
        if is_whole { Ok(()) } else { self.break_off(socket, self.below(8) == 0).await }
    }

    fn chunk(&self, wire: &mut Vec<u8>, data: &[u8]) -> io::Result<()> {
        let (first, second) = data.split_at(self.below(data.len() as u64) as usize);
        for data in [first, second].into_iter().filter(|data| !data.is_empty()) {
            let extension = if self.has_quirk() { ";name=value" } else { "" };
            write!(wire, "{:x}{extension}\r\n", data.len())?;
            wire.extend_from_slice(data);
            wire.extend_from_slice(b"\r\n");
        }
        Ok(())
    }

    /// Sends bytes, now and then in several pieces. Most cuts are near an end, where the framing is.
    pub(super) async fn send(&self, socket: &Socket, wire: Vec<u8>) -> io::Result<()> {
        let mut wire = Bytes::from(wire);
        let mut cuts = if self.has_quirk() { 1 + self.below(CUTS_MAX) } else { 0 };
        while !wire.is_empty() {
            let length = wire.len() as u64;
            let piece_bytes = match cuts {
                0 => length,
                _ if self.below(2) == 0 => 1 + self.below(length.min(400)),
                _ => length - self.below(length.min(8)),
            };
            cuts = cuts.saturating_sub(1);
            let mut parts = self.reactor.parts();
            parts.push_bytes(wire.split_to(piece_bytes as usize));
            socket.send(parts).await?;
        }
        Ok(())
    }
}

fn close() -> io::Result<()> {
    Err(io::ErrorKind::ConnectionAborted.into())
}
