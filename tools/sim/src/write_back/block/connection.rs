//! An NBD client with one request in flight, on the simulated network.
//! It knows the protocol, and nothing about what the responses should be.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use nilas_net::nbd::{Command, Request, client};

use crate::client::Connection;
use crate::cluster::Scene;
use crate::cluster::node::Process;
use crate::node::NBD_PORT;

/// Longer than a node takes to give up on a takeover.
const OPEN_TIME_MAX: Duration = Duration::from_secs(25);
const CONNECT_TIME_MAX: Duration = Duration::from_secs(1);

/// A request with its payload.
#[derive(Clone)]
pub(crate) struct Operation {
    pub request: Request,
    pub payload: Bytes,
}

impl Operation {
    pub(crate) fn new(command: Command, offset: usize, length: usize) -> Operation {
        let (offset, length) = (offset as u64, length as u32);
        let request = Request { command, flags: 0, cookie: offset, offset, length };
        Operation { request, payload: Bytes::new() }
    }

    pub(crate) fn flush() -> Operation {
        Operation::new(Command::Flush, 0, 0)
    }

    /// Whether its success makes it and all earlier writes durable. Every write does that, with FUA or without.
    pub(crate) fn is_flush(&self) -> bool {
        self.request.command == Command::Flush || self.request.is_write()
    }
}

/// An open export.
pub(crate) struct Nbd {
    pub process: Rc<Process>,
    connection: Connection,
}

impl Nbd {
    pub(crate) async fn open(
        scene: &Scene,
        process: Rc<Process>,
        export: &str,
    ) -> Result<Nbd, String> {
        let address = SocketAddr::new(process.host.ip(), NBD_PORT);
        let connecting = Connection::open_to(&scene.reactor, address);
        let connected = scene.reactor.timeout(CONNECT_TIME_MAX, connecting).await;
        // Its successor may have accepted the connection.
        let connected = connected.ok().and_then(Result::ok).filter(|_| !process.has_ended(scene));
        let mut connection = connected.ok_or("no connection")?;
        let negotiation = async {
            connection.send(client::go(export).into()).await.ok()?;
            connection.receive_message(client::parse_go).await
        };
        let export = scene.reactor.timeout(OPEN_TIME_MAX, negotiation).await;
        export.ok().flatten().ok_or("no response")??;
        Ok(Nbd { process, connection })
    }

    /// Sends a request without waiting for its reply.
    pub(crate) async fn send(&self, operation: &Operation) -> Result<(), String> {
        let bytes = [&client::encode(&operation.request)[..], &operation.payload].concat();
        self.connection.send(bytes.into()).await.map_err(|error| error.to_string())
    }

    /// The data of a read, or nothing for another request.
    pub(crate) async fn execute(&mut self, operation: &Operation) -> Result<Vec<u8>, String> {
        self.send(operation).await?;
        let request = &operation.request;
        let length = if request.command == Command::Read { request.length as usize } else { 0 };
        let parse = |input: &[u8]| {
            let (header, data) = input.split_first_chunk()?;
            let (cookie, errno) = client::parse_reply(header).expect("a simple reply");
            assert_eq!(cookie, request.cookie, "the cookie of a reply");
            match errno {
                0 => (data.len() >= length).then(|| Ok(data.to_vec())),
                errno => Some(Err(format!("error {errno}"))),
            }
        };
        self.connection.receive_message(parse).await.ok_or("the connection is closed")?
    }
}
