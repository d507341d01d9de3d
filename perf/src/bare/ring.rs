//! The bare server on io_uring, through the shards' reactor: a multishot receive and one vectored
//! send for each request, submitted in batches. The reactor never splices `Bytes`.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::atomic::AtomicBool;

use nilas_base::Clock;
use nilas_shards::{Listener, Reactor, RingBody, RingOptions, Socket, open_ring};

use super::{Objects, Response};

pub(super) fn serve(objects: Objects, address: SocketAddr) -> io::Result<()> {
    let ring = open_ring(RingBody::IoUring, RingOptions::default())?;
    let reactor = Reactor::new(ring, Clock::system());
    let listener = reactor.listen(address)?;
    reactor.spawn(accept(reactor.clone(), Rc::new(objects), listener));
    reactor.run(&AtomicBool::new(false));
    Ok(())
}

async fn accept(reactor: Reactor, objects: Rc<Objects>, mut listener: Listener) {
    while let Ok(socket) = listener.accept().await {
        let objects = Rc::clone(&objects);
        reactor.spawn(async move {
            // The load reports a connection that fails.
            let _ = serve_connection(&objects, &socket).await;
        });
    }
}

async fn serve_connection(objects: &Objects, socket: &Socket) -> io::Result<()> {
    loop {
        let response = objects.respond(&socket.receive_head().await?);
        let Some(Response { head, body }) = response else { return Ok(()) };
        let mut buffer = socket.reactor().head_buffer();
        buffer.write_all(&head)?;
        let mut parts = socket.reactor().parts();
        parts.push_head(buffer);
        parts.push_bytes(body);
        socket.send(parts).await?;
    }
}
