//! Reads a request body that is framed by `Content-Length` or by HTTP chunks. It is received in bounded pieces, and
//! only on demand, so an upload's memory does not grow with its size.

use bytes::Bytes;
use nilas_net::chunked::{ChunkedDecoder, ChunkedError, Step};
use nilas_net::head::{BodyLength, RequestHead};
use nilas_net::tls::RECORD_BYTES_MAX;
use nilas_shards::Buffer;

use super::Client;

/// The size limit of one receive.
pub(crate) const PIECE_BYTES_MAX: usize = 128 << 10;

#[derive(Debug)]
pub(crate) struct Body {
    framing: Framing,
    awaits_continue: bool,
}

#[derive(Debug)]
enum Framing {
    Length { remaining_bytes: u64 },
    Chunked(Box<ChunkedDecoder>),
}

/// Why a body is incomplete.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BodyError {
    /// The connection broke.
    #[error("the client disconnected while sending the request body")]
    Gone,
    /// The client closed its sending side; it may still read a response.
    #[error("the client closed the connection before the end of the request body")]
    Ended,
    /// The client sent nothing for too long.
    #[error("timed out waiting for the request body")]
    Slow,
    /// The chunked encoding is invalid.
    #[error(transparent)]
    Chunks(#[from] ChunkedError),
}

impl Body {
    pub(crate) fn of(head: &RequestHead<'_>) -> Body {
        let framing = match head.body() {
            BodyLength::None => Framing::Length { remaining_bytes: 0 },
            BodyLength::Bytes(remaining_bytes) => Framing::Length { remaining_bytes },
            BodyLength::Chunked => Framing::Chunked(Box::new(ChunkedDecoder::new())),
        };
        Body { framing, awaits_continue: head.expect_continue() }
    }

    /// Whether the whole body has been read.
    pub(crate) fn is_ended(&self) -> bool {
        match &self.framing {
            Framing::Length { remaining_bytes } => *remaining_bytes == 0,
            Framing::Chunked(decoder) => decoder.is_done(),
        }
    }

    /// Returns the next piece, which is never empty, or `None` at the end.
    pub(crate) async fn next(&mut self, client: &mut Client) -> Result<Option<Bytes>, BodyError> {
        loop {
            if self.is_ended() {
                return Ok(None);
            }
            self.send_continue(client).await?;
            let piece = self.receive(client).await?;
            let decoded = self.decode(client, piece)?;
            if !decoded.is_empty() {
                return Ok(Some(decoded));
            }
        }
    }

    async fn send_continue(&mut self, client: &mut Client) -> Result<(), BodyError> {
        if !std::mem::take(&mut self.awaits_continue) || !client.ahead.is_empty() {
            return Ok(());
        }
        client.send_continue().await.map_err(|_| BodyError::Gone)
    }

    /// Returns bytes that are still framed: buffered ones if there are any, or else those of one sized receive.
    async fn receive(&mut self, client: &mut Client) -> Result<Bytes, BodyError> {
        if !client.ahead.is_empty() {
            return Ok(Bytes::from(std::mem::take(&mut client.ahead)));
        }
        if let Some(received) = client.pause_heads().await {
            return client.plaintext_of(Bytes::copy_from_slice(&received)).ok_or(BodyError::Gone);
        }
        let room = match &self.framing {
            Framing::Length { remaining_bytes } => (*remaining_bytes).min(PIECE_BYTES_MAX as u64),
            Framing::Chunked(_) => PIECE_BYTES_MAX as u64,
        };
        let room = match client.link.tls.get() {
            None => room as usize,
            Some(tls) if tls.peer_has_closed() => return Err(BodyError::Ended),
            // Records are longer than their plaintext, and one may have begun in the last receive.
            Some(_) => (room as usize + RECORD_BYTES_MAX).min(PIECE_BYTES_MAX - RECORD_BYTES_MAX),
        };
        let limit = client.limits().body_idle_timeout;
        let reactor = client.shard.reactor.clone();
        let receiving = client.receive_into(Buffer::with_capacity(room));
        let (result, buffer) =
            reactor.timeout(limit, receiving).await.map_err(|_| BodyError::Slow)?;
        match result {
            Ok(0) => Err(BodyError::Ended),
            Ok(_) => client.plaintext_of(buffer.into_bytes()).ok_or(BodyError::Gone),
            Err(_) => Err(BodyError::Gone),
        }
    }

    /// Removes the framing from a piece. Bytes of the next request go back to the receive buffer.
    fn decode(&mut self, client: &mut Client, mut piece: Bytes) -> Result<Bytes, BodyError> {
        match &mut self.framing {
            Framing::Length { remaining_bytes } => {
                let own = (*remaining_bytes).min(piece.len() as u64);
                *remaining_bytes -= own;
                let body = piece.split_to(own as usize);
                client.ahead.extend_from_slice(&piece);
                Ok(body)
            }
            Framing::Chunked(decoder) => {
                let mut body = Vec::new();
                let mut input = &piece[..];
                while let Step::Data(data) = decoder.step(&mut input)? {
                    body.extend_from_slice(data);
                }
                client.ahead.extend_from_slice(input);
                Ok(Bytes::from(body))
            }
        }
    }
}
