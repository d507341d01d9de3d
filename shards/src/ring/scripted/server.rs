//! The server for a scripted ring's outgoing connections. It responds to each request immediately.
//! Body bytes are counted as received but not written, because a real ring leaves that copy to the
//! kernel.

use super::placeholder;
use crate::io::buffer::Buffer;
use crate::io::endpoint::{EndpointKey, Transport};
use crate::io::parts::Parts;
use crate::ring::{Operation, Outcome, Token};

/// The most body bytes that one receive brings, so that a large body takes several, as on a socket.
const RECEIVE_BYTES_MAX: usize = 256 << 10;

/// Appends the head of the response to a request, and returns the length of its body.
type Respond = Box<dyn Fn(&Parts, &mut Vec<u8>) -> usize>;

pub(super) struct Server {
    respond: Respond,
    connections: Vec<Connection>,
}

struct Connection {
    key: EndpointKey,
    /// What is left of the response.
    head: Vec<u8>,
    body_bytes: usize,
    receive: Option<(Token, Vec<Buffer>)>,
}

impl Server {
    pub(super) fn new(respond: Respond) -> Server {
        Server { respond, connections: Vec::new() }
    }

    /// Handles an operation on an outgoing connection, and returns any other operation.
    pub(super) fn start(
        &mut self,
        token: Token,
        operation: Operation,
        complete: impl Fn(Token, Outcome),
    ) -> Option<Operation> {
        let key = match &operation {
            Operation::Send { socket, .. } | Operation::ReceiveVectored { socket, .. } => *socket,
            Operation::Connect { .. } => {
                let endpoint =
                    placeholder(Transport::Unix).inspect(|endpoint| self.open(endpoint.key()));
                complete(token, Outcome::Connected(endpoint));
                return None;
            }
            _ => return Some(operation),
        };
        let Some(connection) = self.connections.iter_mut().find(|it| it.key == key) else {
            return Some(operation);
        };
        match operation {
            Operation::Send { parts, .. } => {
                connection.body_bytes = (self.respond)(&parts, &mut connection.head);
                complete(token, Outcome::Sent(Ok(parts.len()), parts));
            }
            Operation::ReceiveVectored { buffers, .. } => {
                connection.receive = Some((token, buffers));
            }
            other => return Some(other),
        }
        let has_bytes = !connection.head.is_empty() || connection.body_bytes > 0;
        if let Some((token, mut buffers)) = connection.receive.take_if(|_| has_bytes) {
            complete(token, Outcome::Read(Ok(connection.fill(&mut buffers)), buffers));
        }
        None
    }

    /// The buffers of the receive that `token` names, if it is waiting.
    pub(super) fn cancel(&mut self, token: Token) -> Option<Vec<Buffer>> {
        let mut receives = self.connections.iter_mut().map(|connection| &mut connection.receive);
        receives.find_map(|receive| receive.take_if(|it| it.0 == token)).map(|it| it.1)
    }

    fn open(&mut self, key: EndpointKey) {
        self.connections.retain(|closed| closed.key != key);
        self.connections.push(Connection { key, head: Vec::new(), body_bytes: 0, receive: None });
    }
}

impl Connection {
    fn fill(&mut self, buffers: &mut [Buffer]) -> usize {
        let (mut head_count, mut body_count) = (0, 0);
        for buffer in buffers {
            let head = buffer.room().min(self.head.len() - head_count);
            buffer.extend_from_slice(&self.head[head_count..head_count + head]);
            let body = buffer.room().min(self.body_bytes.min(RECEIVE_BYTES_MAX) - body_count);
            buffer.advance(body);
            (head_count, body_count) = (head_count + head, body_count + body);
        }
        self.head.drain(..head_count);
        self.body_bytes -= body_count;
        head_count + body_count
    }
}
